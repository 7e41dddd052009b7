"""Four authentication providers at once, and permissions on topics and subscriptions, on a server of their own."""

import base64
import contextlib
import hmac
import http.client
import json
import os
import shlex
import signal
import socket
import ssl
from collections.abc import Iterator
from pathlib import Path

import pulsar
import pytest

from support.admin import Admin, Response, topic_path
from support.issuer import Issuer, encode, openssl
from support.messages import DEADLINE_MS, DEADLINE_SECONDS, EARLIEST
from support.server import Server

pytestmark = pytest.mark.skipif("SERVER_COMMAND" not in os.environ, reason="starts its own server")

HAS_OPENID = "ci/pulsar" not in os.environ.get("SERVER_COMMAND", "")
NEEDS_OPENID = pytest.mark.skipif(not HAS_OPENID, reason="the reference server is installed without this provider")
KINDS = ["token", "basic", "tls", pytest.param("oauth2", marks=NEEDS_OPENID)]
NAMESPACE = "namespaces/public/default"


class SecuredServer(Server):
    """Has the superuser `root`, and credentials of each kind for the role of the same name."""

    def __init__(self, folder: Path) -> None:
        self.folder = folder
        request = ("req", "-x509", "-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:prime256v1", "-nodes", "-days", "1")
        openssl(*request, "-subj", "/CN=ca", "-keyout", folder / "ca.key", "-out", folder / "ca.pem")
        for name in ("localhost", "tls"):
            issued = ("-subj", f"/CN={name}", "-keyout", folder / f"{name}.key", "-out", folder / f"{name}.pem")
            names = ("-addext", "subjectAltName=DNS:localhost,IP:127.0.0.1", "-addext", "basicConstraints=CA:FALSE")
            openssl(*request, *issued, *names, "-CA", folder / "ca.pem", "-CAkey", folder / "ca.key")
        (folder / "issuer.key").write_bytes(openssl("genrsa", "2048"))
        (folder / "secret.key").write_bytes(os.urandom(32))
        (folder / "users").write_bytes(b"basic:" + openssl("passwd", "-apr1", "secret"))
        self.issuer = Issuer(folder / "issuer.key")
        with socket.create_server(("127.0.0.1", 0)) as first, socket.create_server(("127.0.0.1", 0)) as second:
            self.tls_port, self.https_port = (listener.getsockname()[1] for listener in (first, second))
            super().__init__([*shlex.split(os.environ["SERVER_COMMAND"]), *self._flags()], folder)

    def _flags(self) -> list[str]:
        classes = [f"AuthenticationProvider{kind}" for kind in ("Token", "Basic", "Tls")]
        classes += ["oidc.AuthenticationProviderOpenID"] if HAS_OPENID else []
        settings = {
            "brokerServicePortTls": self.tls_port,
            "webServicePortTls": self.https_port,
            "tlsCertificateFilePath": self.folder / "localhost.pem",
            "tlsKeyFilePath": self.folder / "localhost.key",
            "tlsTrustCertsFilePath": self.folder / "ca.pem",
            "authenticationEnabled": "true",
            "authorizationEnabled": "true",
            "superUserRoles": "root",
            "authenticationProviders": ",".join(f"org.apache.pulsar.broker.authentication.{x}" for x in classes),
            "tokenSecretKey": f"file://{self.folder}/secret.key",
            "basicAuthConf": f"file://{self.folder}/users",
            "openIDAllowedTokenIssuers": self.issuer.url,
            "openIDAllowedAudiences": "broker",
            "openIDRequireIssuersUseHttps": "false",
            "brokerClientAuthenticationPlugin": "org.apache.pulsar.client.impl.auth.AuthenticationToken",
            "brokerClientAuthenticationParameters": f"token:{self.token('root')}",
        }
        return [flag for key, value in settings.items() for flag in ("--set", f"{key}={value}")]

    def is_ready(self) -> bool:
        try:
            return all(self.request("GET", path).status == 200 for path in ("brokers/health", NAMESPACE))
        except OSError, http.client.HTTPException:
            return False

    def token(self, role: str) -> str:
        text = ".".join(encode(json.dumps(part).encode()) for part in ({"alg": "HS256"}, {"sub": role}))
        return f"{text}.{encode(hmac.digest((self.folder / 'secret.key').read_bytes(), text.encode(), 'sha256'))}"

    def request(self, method: str, path: str, body: object = None, role: str = "root", header: str = "") -> Response:
        """Sends a request over HTTPS with the credentials of `role`, or with an `Authorization` header."""
        context = ssl.create_default_context(cafile=self.folder / "ca.pem")
        context.verify_flags &= ~ssl.VERIFY_X509_STRICT
        headers = {"Content-Type": "application/json"}
        if header:
            headers["Authorization"] = header
        elif role == "tls":
            context.load_cert_chain(self.folder / "tls.pem", self.folder / "tls.key")
        elif role == "basic":
            headers["Authorization"] = f"Basic {base64.b64encode(b'basic:secret').decode()}"
        else:
            token = self.issuer.sign(role, "broker") if role == "oauth2" else self.token(role)
            headers["Authorization"] = f"Bearer {token}"
        connection = http.client.HTTPSConnection("127.0.0.1", self.https_port, timeout=30, context=context)
        with contextlib.closing(connection):
            connection.request(method, f"/admin/v2/{path}", None if body is None else json.dumps(body), headers)
            response = connection.getresponse()
            return Response(response.status, response.read().decode())

    def change(self, method: str, path: str, body: object = None) -> None:
        response = self.request(method, path, body)
        assert response.status == 204, response

    @contextlib.contextmanager
    def connect(self, role: str) -> Iterator[pulsar.Client]:
        authentication: pulsar.Authentication
        if role == "basic":
            authentication = pulsar.AuthenticationBasic("basic", "secret")
        elif role == "tls":
            authentication = pulsar.AuthenticationTLS(str(self.folder / "tls.pem"), str(self.folder / "tls.key"))
        elif role == "oauth2":
            parameters = {"issuer_url": self.issuer.url, "client_id": role, "client_secret": "x", "audience": "broker"}
            authentication = pulsar.AuthenticationOauth2(json.dumps(parameters))
        else:
            authentication = pulsar.AuthenticationToken(self.token(role))
        client = pulsar.Client(
            f"pulsar+ssl://127.0.0.1:{self.tls_port}",
            authentication=authentication,
            tls_trust_certs_file_path=str(self.folder / "ca.pem"),
            operation_timeout_seconds=DEADLINE_SECONDS,
            logger=pulsar.ConsoleLogger(pulsar.LoggerLevel.Warn),
        )
        try:
            yield client
        finally:
            with contextlib.suppress(pulsar.PulsarException):
                client.close()


@pytest.fixture(scope="module")
def secured(tmp_path_factory: pytest.TempPathFactory) -> Iterator[SecuredServer]:
    server = SecuredServer(tmp_path_factory.mktemp("providers"))
    try:
        server.ensure_running()
        yield server
    finally:
        server.stop(signal.SIGKILL)
        server.issuer.close()


@pytest.mark.parametrize("role", KINDS)
def test_each_provider_gives_a_role_that_may_use_only_its_topic(secured: SecuredServer, topic: str, role: str) -> None:
    stats = topic_path(f"{topic}-partition-1", "stats")
    secured.change("PUT", topic_path(topic, "partitions"), 2)
    assert secured.request("GET", stats, role=role).status in (401, 403)
    secured.change("POST", topic_path(topic, f"permissions/{role}"), ["produce", "consume"])
    with secured.connect(role) as client:
        consumer = client.subscribe(topic, "sub", initial_position=EARLIEST)
        client.create_producer(topic).send(b"hello")
        assert consumer.receive(DEADLINE_MS).data() == b"hello"
        assert secured.request("GET", stats, role=role).status == 200
        with pytest.raises(pulsar.AuthorizationError):
            client.create_producer(f"{topic}-other")


def test_wrong_password_is_rejected(secured: SecuredServer, topic: str) -> None:
    path = topic_path(topic, "partitions")
    secured.change("PUT", path, 1)
    secured.change("POST", topic_path(topic, "permissions/basic"), ["produce"])
    assert secured.request("GET", path, role="basic").status == 200
    assert secured.request("GET", path, header=f"Basic {base64.b64encode(b'basic:x').decode()}").status == 401


@NEEDS_OPENID
def test_token_for_another_audience_is_rejected(secured: SecuredServer) -> None:
    for audience, status in (("broker", 200), ("other", 401)):
        header = f"Bearer {secured.issuer.sign('root', audience)}"
        assert secured.request("GET", "clusters", header=header).status == status


def test_reserved_subscription_admits_only_its_roles(secured: SecuredServer, topic: str, name: str) -> None:
    secured.change("PUT", topic_path(topic, "partitions"), 1)
    for role in ("owner", "other"):
        secured.change("POST", topic_path(topic, f"permissions/{role}"), ["consume"])
    secured.change("POST", f"{NAMESPACE}/permissions/subscription/{name}", ["owner"])
    assert secured.request("GET", f"{NAMESPACE}/permissions/subscription").json() == {name: ["owner"]}
    with secured.connect("owner") as owner, secured.connect("other") as other:
        owner.subscribe(topic, name).close()
        other.subscribe(topic, "free")
        with pytest.raises(pulsar.AuthorizationError):
            other.subscribe(f"{topic}-partition-0", name)
        skip = topic_path(topic, f"subscription/{name}/skip_all")
        assert secured.request("POST", skip, role="other").status in (401, 403)
        secured.change("DELETE", f"{NAMESPACE}/permissions/{name}/owner")
        other.subscribe(topic, name)


def test_permissions_are_stored_without_authorization_and_deleted_with_their_topic(admin: Admin, name: str) -> None:
    namespace, topic = f"namespaces/public/{name}", f"persistent://public/{name}/orders"

    def auth_policies() -> object:
        policies = admin.get(namespace)
        assert isinstance(policies, dict), policies
        return policies["auth_policies"]

    initial = {"namespace_auth": {"a": ["consume"]}, "destination_auth": {}, "subscription_auth_roles": {"s": ["a"]}}
    admin.change("PUT", namespace, json.dumps({"auth_policies": initial}))
    assert admin.request("POST", topic_path(topic, "permissions/b"), '["produce"]').status == 404
    admin.create_partitions(topic, 1)
    admin.change("POST", topic_path(topic, "permissions/b"), '["produce"]')
    assert admin.get(topic_path(topic, "permissions")) == {"a": ["consume"], "b": ["produce"]}
    assert auth_policies() == {**initial, "destination_auth": {topic: {"b": ["produce"]}}}
    admin.change("DELETE", topic_path(topic, "partitions"))
    assert auth_policies() == initial
