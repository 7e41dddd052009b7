"""Tests the benchmark's proxy."""

import http.client
import random
import threading
import time
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from urllib.parse import urlsplit

from support.cluster.proxy import run_proxy

DELAY = 0.05


class Echo(BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"

    def do_PUT(self) -> None:
        body = self.rfile.read(int(self.headers.get("Content-Length", 0)))
        self.send_response_only(200)
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)

    do_GET = do_PUT


def test_each_request_of_a_connection_is_delayed_counted_and_unchanged() -> None:
    requests = [("PUT", random.Random(1).randbytes(3 << 20)), ("GET", None), ("PUT", b"PUT / HTTP/1.1\r\n\r\n")]
    with ThreadingHTTPServer(("127.0.0.1", 0), Echo) as server:
        threading.Thread(target=server.serve_forever, args=(0.05,), daemon=True).start()
        with run_proxy(f"http://127.0.0.1:{server.server_port}", DELAY) as proxy:
            connection = http.client.HTTPConnection(urlsplit(proxy.url).netloc, timeout=60)
            for method, body in requests:
                start = time.monotonic()
                connection.request(method, "/", body, {"Padding": "x" * 5000})
                assert connection.getresponse().read() == (body or b"")
                assert time.monotonic() - start >= DELAY
            connection.close()
            assert (proxy.count("PUT"), proxy.count("GET"), proxy.count("PUT", start)) == (2, 1, 1)
        server.shutdown()
