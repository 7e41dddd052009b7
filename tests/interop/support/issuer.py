"""An OAuth 2 and OpenID Connect issuer on loopback."""

import base64
import json
import subprocess
import threading
import time
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from urllib.parse import parse_qs


def openssl(*arguments: str | Path, data: bytes = b"") -> bytes:
    return subprocess.run(["openssl", *arguments], input=data, capture_output=True, check=True).stdout


def encode(data: bytes) -> str:
    return base64.urlsafe_b64encode(data).rstrip(b"=").decode()


class Issuer:
    """Signs with the RSA key in a file. Its token endpoint gives each client a token for the role of its ID."""

    def __init__(self, key: Path) -> None:
        self._key = key
        modulus = bytes.fromhex(openssl("rsa", "-in", key, "-noout", "-modulus").decode().split("=")[1].strip())
        issuer = self

        class Handler(BaseHTTPRequestHandler):
            def do_GET(self) -> None:
                if self.path == "/keys":
                    self.reply(
                        {"keys": [{"kty": "RSA", "kid": "1", "alg": "RS256", "e": "AQAB", "n": encode(modulus)}]}
                    )
                else:
                    url = issuer.url
                    self.reply({"issuer": url, "jwks_uri": f"{url}/keys", "token_endpoint": f"{url}/token"})

            def do_POST(self) -> None:
                form = parse_qs(self.rfile.read(int(self.headers["Content-Length"])).decode())
                self.reply({"access_token": issuer.sign(form["client_id"][0], form["audience"][0]), "expires_in": 600})

            def reply(self, document: object) -> None:
                body = json.dumps(document).encode()
                self.send_response(200)
                self.send_header("Content-Length", str(len(body)))
                self.end_headers()
                self.wfile.write(body)

        self._server = ThreadingHTTPServer(("127.0.0.1", 0), Handler)
        self.url = f"http://127.0.0.1:{self._server.server_port}"
        threading.Thread(target=self._server.serve_forever, args=(0.05,), daemon=True).start()

    def sign(self, role: str, audience: str) -> str:
        now = int(time.time())
        claims = {"iss": self.url, "sub": role, "aud": audience, "iat": now, "nbf": now, "exp": now + 600}
        text = ".".join(encode(json.dumps(part).encode()) for part in ({"alg": "RS256", "kid": "1"}, claims))
        return f"{text}.{encode(openssl('dgst', '-sha256', '-sign', self._key, data=text.encode()))}"

    def close(self) -> None:
        self._server.shutdown()
        self._server.server_close()
