"""Uses a server as its clients do."""

import ssl
import urllib.error
import urllib.request
from contextlib import closing
from typing import Any

import pulsar


def connect(url: str, **options: Any) -> closing[pulsar.Client]:
    return closing(pulsar.Client(url, logger=pulsar.ConsoleLogger(pulsar.LoggerLevel.Error), **options))


def publish_and_consume(url: str, topic: str = "orders", **options: Any) -> None:
    with connect(url, **options) as client:
        consumer = client.subscribe(topic, "billing")
        client.create_producer(topic).send(b"hello")
        message = consumer.receive(30_000)
        assert message.data() == b"hello"
        consumer.acknowledge(message)


def get(url: str, token: str | None = None, tls: ssl.SSLContext | None = None) -> tuple[int, str]:
    """Returns the status and the body. The status is 0 if the server is not listening."""
    request = urllib.request.Request(url, headers={"Authorization": f"Bearer {token}"} if token else {})
    opener = urllib.request.build_opener(urllib.request.ProxyHandler({}), urllib.request.HTTPSHandler(context=tls))
    try:
        with opener.open(request, timeout=30) as response:
            return response.status, response.read().decode()
    except urllib.error.HTTPError as error:
        with error:
            return error.code, error.read().decode()
    except OSError:
        return 0, ""
