"""A client for the admin routes."""

import http.client
import json
import time
from dataclasses import dataclass
from urllib.parse import quote, urlsplit


@dataclass(frozen=True)
class Response:
    status: int
    body: str

    def json(self) -> object:
        """Returns the decoded body, or `None` if the body is empty."""
        return json.loads(self.body) if self.body else None


def topic_path(topic: str, route: str) -> str:
    """Returns the path of a route below a topic, which must be given by its full name."""
    return f"{quote(topic.replace('://', '/', 1))}/{route}"


@dataclass(frozen=True)
class Admin:
    url: str

    def request(self, method: str, path: str, body: str | None = None) -> Response:
        """Sends a request to a path below `/admin/v2/`. The body is sent as JSON without being checked."""
        connection = http.client.HTTPConnection(urlsplit(self.url).netloc, timeout=30)
        try:
            headers = {} if body is None else {"Content-Type": "application/json"}
            connection.request(method, f"/admin/v2/{path}", body, headers)
            response = connection.getresponse()
            return Response(response.status, response.read().decode())
        finally:
            connection.close()

    def change(self, method: str, path: str, body: str | None = None) -> None:
        """Sends a request that must be answered with 204."""
        response = self.request(method, path, body)
        assert response.status == 204, response

    def get(self, path: str) -> object:
        """Returns the decoded body of a GET that must be answered with 200."""
        response = self.request("GET", path)
        assert response.status == 200, response
        return response.json()

    def create_partitions(self, topic: str, count: int) -> None:
        self.change("PUT", topic_path(topic, "partitions"), str(count))

    def compact(self, topic: str) -> None:
        """Compacts a topic without partitions, and waits until that has succeeded."""
        path = topic_path(topic, "compaction")
        self.change("PUT", path)
        while (state := self.get(path)) == {"status": "RUNNING", "lastError": ""}:
            time.sleep(0.01)
        assert state == {"status": "SUCCESS", "lastError": ""}

    def partitions(self, topic: str, query: str = "") -> object:
        """Returns the partition count of a topic."""
        metadata = self.get(topic_path(topic, "partitions") + query)
        assert isinstance(metadata, dict), metadata
        return metadata["partitions"]
