"""TLS, tokens and permissions, against the secured server that `ci/interop` starts."""

import base64
import contextlib
import hmac
import json
import os
import time
from collections.abc import Callable, Iterator
from pathlib import Path

import pulsar
import pytest

from support.messages import DEADLINE_MS, DEADLINE_SECONDS, EARLIEST, wait_until

pytestmark = pytest.mark.skipif("SECURE_URL" not in os.environ, reason="needs the secured Folio server")

FOLDER = Path(os.environ.get("SECURE_DIR", ""))


def sign(claims: dict[str, object], key: bytes | None = None) -> str:
    def encode(data: bytes) -> bytes:
        return base64.urlsafe_b64encode(data).rstrip(b"=")

    text = b".".join(encode(json.dumps(part).encode()) for part in ({"alg": "HS256"}, claims))
    signature = hmac.digest(key or (FOLDER / "secret.key").read_bytes(), text, "sha256")
    return (text + b"." + encode(signature)).decode()


@contextlib.contextmanager
def connect(
    token: str | Callable[[], str] | None, url: str = "SECURE_URL", seconds: int = DEADLINE_SECONDS
) -> Iterator[pulsar.Client]:
    client = pulsar.Client(
        # This client compares only DNS names with the certificate.
        os.environ[url].replace("127.0.0.1", "localhost"),
        authentication=None if token is None else pulsar.AuthenticationToken(token),
        tls_trust_certs_file_path=str(FOLDER / "cert.pem"),
        tls_validate_hostname=True,
        operation_timeout_seconds=seconds,
        logger=pulsar.ConsoleLogger(pulsar.LoggerLevel.Warn),
    )
    try:
        yield client
    finally:
        with contextlib.suppress(pulsar.PulsarException):
            client.close()


@pytest.mark.parametrize("url", ["SECURE_URL", "SECURE_HTTP_URL"])
def test_roles_can_do_only_what_they_were_granted(topic: str, url: str) -> None:
    with connect(sign({"sub": "writer"}), url) as writer, connect(sign({"sub": "reader"}), url) as reader:
        payload = os.urandom(1 << 20)
        writer.create_producer(topic).send(payload)
        assert reader.subscribe(topic, "sub", initial_position=EARLIEST).receive(DEADLINE_MS).data() == payload
        with pytest.raises(pulsar.AuthorizationError):
            writer.subscribe(topic, "other")
        with pytest.raises(pulsar.AuthorizationError):
            reader.create_producer(topic)


def test_role_without_permissions_cannot_look_up_a_topic(topic: str) -> None:
    with connect(sign({"sub": "stranger"})) as client, pytest.raises(pulsar.AuthorizationError):
        client.get_topic_partitions(topic)


@pytest.mark.parametrize("kind", ["missing", "expired", "wrongly signed"])
def test_invalid_token_is_rejected(topic: str, kind: str) -> None:
    tokens = {"expired": sign({"sub": "root", "exp": 1}), "wrongly signed": sign({"sub": "root"}, b"x" * 32)}
    # This client ignores the error and reconnects until its timeout, as it does with Pulsar.
    with connect(tokens.get(kind), seconds=1) as client, pytest.raises(pulsar.Timeout):
        client.create_producer(topic)
    cause = {"missing": "token is required", "expired": "has expired", "wrongly signed": "not signed with"}[kind]
    wait_until(lambda: cause in (FOLDER / "secure.log").read_text(), "the server has logged the rejection")


def test_expiring_token_is_replaced_without_a_redelivery(topic: str) -> None:
    issued: list[int] = []

    def supply() -> str:
        issued.append(int(time.time()))
        return sign({"sub": "root", "exp": issued[-1] + 2})

    with connect(supply) as client:
        consumer, producer = client.subscribe(topic, "sub"), client.create_producer(topic)
        producer.send(b"before")
        assert consumer.receive(DEADLINE_MS).data() == b"before"
        count = len(issued)
        wait_until(lambda: len(issued) >= count + 2, "the token has been replaced twice")
        producer.send(b"after")
        assert consumer.receive(DEADLINE_MS).data() == b"after"
