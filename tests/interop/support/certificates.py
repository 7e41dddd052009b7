"""Certificates from the `openssl` command, and a Folio server that authenticates with them and with tokens."""

import contextlib
import http.client
import json
import os
import socket
import ssl
import subprocess
from collections.abc import Iterator, Mapping
from pathlib import Path

import pulsar

from support.admin import Response
from support.issuer import openssl
from support.messages import DEADLINE_SECONDS
from support.server import Server

PROVIDERS = ",".join(
    f"org.apache.pulsar.broker.authentication.AuthenticationProvider{kind}" for kind in ("Token", "Tls")
)


def folio(*arguments: str | Path) -> subprocess.CompletedProcess[str]:
    return subprocess.run([os.environ["FOLIO_BIN"], *arguments], capture_output=True, text=True, check=False)


class Authority:
    """A folder with a token key, and with `NAME.pem` and `NAME.key` for the authority `ca` and each certificate."""

    def __init__(self, folder: Path) -> None:
        self.folder = folder
        self.secret = folder / "secret.key"
        self.secret.write_bytes(os.urandom(32))
        self.self_sign("ca")

    def pem(self, name: str) -> Path:
        return self.folder / f"{name}.pem"

    def key(self, name: str) -> Path:
        return self.folder / f"{name}.key"

    def _request(self, name: str, *flags: str | Path) -> bytes:
        return openssl(
            "req", "-newkey", "rsa:2048", "-nodes", "-subj", f"/CN={name}", "-keyout", self.key(name), *flags
        )

    def self_sign(self, name: str) -> None:
        """Creates a certificate with OpenSSL's default extensions, which are those of an authority."""
        self._request(name, "-x509", "-out", self.pem(name))

    def issue(self, name: str, has_extensions: bool = True) -> None:
        """Signs a certificate for loopback. Without extensions, OpenSSL before 3.2 gives it X.509 version 1."""
        flags: list[str | Path] = ["-CA", self.pem("ca"), "-CAkey", self.key("ca"), "-out", self.pem(name)]
        if has_extensions:
            extensions = self.folder / "loopback.ext"
            extensions.write_text("subjectAltName=DNS:localhost,IP:127.0.0.1\n")
            flags += ["-extfile", extensions]
        openssl("x509", "-req", *flags, data=self._request(name))

    def token(self, role: str) -> str:
        created = folio("token", "create", "--secret-key", self.secret, "--subject", role)
        assert created.returncode == 0, created.stderr
        return created.stdout.strip()

    def bearer(self, role: str) -> dict[str, str]:
        return {"Authorization": f"Bearer {self.token(role)}"}

    def request(
        self,
        port: int,
        method: str,
        path: str,
        body: object = None,
        *,
        certificate: str | None = None,
        headers: Mapping[str, str] | None = None,
    ) -> Response:
        """Sends a request over HTTPS to a loopback port."""
        context = ssl.create_default_context(cafile=self.pem("ca"))
        context.verify_flags &= ~ssl.VERIFY_X509_STRICT
        if certificate:
            context.load_cert_chain(self.pem(certificate), self.key(certificate))

        connection = http.client.HTTPSConnection("localhost", port, timeout=30, context=context)
        with contextlib.closing(connection):
            text = None if body is None else json.dumps(body)
            connection.request(method, path, text, {"Content-Type": "application/json", **(headers or {})})
            response = connection.getresponse()
            return Response(response.status, response.read().decode())

    @contextlib.contextmanager
    def connect(self, port: int, role: str, method: str) -> Iterator[pulsar.Client]:
        """Opens a client of a loopback port. `method` is `tls` or `token`."""
        authentication: pulsar.Authentication
        if method == "tls":
            authentication = pulsar.AuthenticationTLS(str(self.pem(role)), str(self.key(role)))
        else:
            authentication = pulsar.AuthenticationToken(self.token(role))

        client = pulsar.Client(
            f"pulsar+ssl://127.0.0.1:{port}",
            authentication=authentication,
            tls_trust_certs_file_path=str(self.pem("ca")),
            operation_timeout_seconds=DEADLINE_SECONDS,
            logger=pulsar.ConsoleLogger(pulsar.LoggerLevel.Warn),
        )
        try:
            yield client
        finally:
            with contextlib.suppress(pulsar.PulsarException):
                client.close()


class TlsServer(Server):
    """Serves the certificate `localhost`, and has the superuser `root`. `overrides` replace its settings."""

    def __init__(self, authority: Authority, folder: Path, **overrides: object) -> None:
        # These ports stay bound while the base class chooses its own.
        with socket.create_server(("127.0.0.1", 0)) as first, socket.create_server(("127.0.0.1", 0)) as second:
            self.tls_port: int = first.getsockname()[1]
            self.https_port: int = second.getsockname()[1]
            settings = {
                "brokerServicePortTls": self.tls_port,
                "webServicePortTls": self.https_port,
                "tlsCertificateFilePath": authority.pem("localhost"),
                "tlsKeyFilePath": authority.key("localhost"),
                "tlsTrustCertsFilePath": authority.pem("ca"),
                "authenticationEnabled": "true",
                "authenticationProviders": PROVIDERS,
                "tokenSecretKey": authority.secret.as_uri(),
                "authorizationEnabled": "true",
                "superUserRoles": "root",
                **overrides,
            }
            command = self.command()
            for key, value in settings.items():
                command += ["--set", f"{key}={value}"]
            super().__init__(command, folder)

    def command(self) -> list[str | Path]:
        return [os.environ["FOLIO_BIN"], "serve"]

    def is_ready(self) -> bool:
        try:
            with contextlib.closing(http.client.HTTPConnection(self.http_address, timeout=30)) as connection:
                connection.request("GET", "/status.html")
                return connection.getresponse().status == 200
        except OSError, http.client.HTTPException:
            return False

    @contextlib.contextmanager
    def running(self) -> Iterator[TlsServer]:
        try:
            self.ensure_running()
            yield self
        finally:
            self.kill()
