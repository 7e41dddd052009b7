"""`s3TrustCertsFilePath` replaces the system's certificates."""

import ssl
import subprocess
import threading
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path

import pytest

from support.cluster.brokers import Cluster
from support.cluster.network import Host
from support.cluster.servers import Servers


class Teapot(BaseHTTPRequestHandler):
    def do_GET(self) -> None:
        self.send_response_only(418)
        # Without a length, the body would end with the connection, which Python closes without a TLS alert.
        self.send_header("Content-Length", "0")
        self.end_headers()


def create_certificate(name: Path) -> str:
    """Returns a self-signed certificate for 127.0.0.1. Its key is beside it."""
    command = f"openssl req -x509 -newkey rsa:2048 -nodes -days 1 -subj /CN={name.name}".split()
    command += ["-addext", "subjectAltName=IP:127.0.0.1", "-addext", "basicConstraints=critical,CA:FALSE"]
    subprocess.run([*command, "-keyout", f"{name}.key", "-out", f"{name}.pem"], check=True, capture_output=True)
    return f"{name}.pem"


def test_only_the_named_file_is_trusted(servers: Servers, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    system, other = create_certificate(tmp_path / "system"), create_certificate(tmp_path / "other")
    monkeypatch.setenv("SSL_CERT_FILE", system)
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(system, tmp_path / "system.key")
    with ThreadingHTTPServer(("127.0.0.1", 0), Teapot) as store:
        store.socket = context.wrap_socket(store.socket, server_side=True)
        threading.Thread(target=store.serve_forever, args=(0.05,), daemon=True).start()
        [broker] = Cluster(servers, "trust", [Host()], (f"s3Endpoint=https://127.0.0.1:{store.server_port}",)).brokers
        for trusted, expected in (("", "418"), (system, "418"), (other, "UnknownIssuer")):
            logged = len(broker.log_text())
            broker.spawn(f"s3TrustCertsFilePath={trusted}")
            assert broker.wait() == 2
            assert expected in broker.log_text()[logged:]
        store.shutdown()
