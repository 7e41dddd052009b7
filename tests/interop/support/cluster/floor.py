"""The least that a durable send costs: one PUT and one etcd commit, each on a connection that stays open."""

import base64
import http.client
import json
from collections.abc import Callable, Iterator
from contextlib import closing, contextmanager
from urllib.parse import urlsplit

from support.cluster.servers import Servers


def _send(connection: http.client.HTTPConnection, method: str, path: str, body: bytes) -> None:
    connection.request(method, path, body)
    response = connection.getresponse()
    text = response.read()
    assert response.status == 200, text


@contextmanager
def put_and_commit(servers: Servers, prefix: str, payload: bytes, count: int) -> Iterator[Callable[[], None]]:
    """Provides a function that stores `payload` as a new object, and then writes a key. It works `count` times."""
    # The URLs are signed in advance, so that Python's share of the time is small.
    uploads = [urlsplit(servers.upload_url(f"{prefix}/{number}")) for number in range(count)]
    write = json.dumps({"key": base64.b64encode(prefix.encode()).decode(), "value": "AAAAAAAAAAA="}).encode()

    # A broker also prefers the first member.
    member = urlsplit(servers.etcd.split(",")[0])
    with (
        closing(http.client.HTTPConnection(urlsplit(servers.s3_url).netloc)) as s3,
        closing(http.client.HTTPConnection(member.netloc)) as etcd,
    ):

        def run() -> None:
            upload = uploads.pop()
            _send(s3, "PUT", f"{upload.path}?{upload.query}", payload)
            _send(etcd, "POST", "/v3/kv/put", write)

        yield run
