"""Apache Pulsar's proxy in front of Folio. Run these tests with `ci/proxy`.

The proxy's role is a superuser, as in Pulsar's Helm chart. The proxy authenticates clients but does not authorize them,
so every denial is Folio's. `app` may produce and consume, `reader` may consume, and `guest` has no permission.
"""

from collections.abc import Iterator
from contextlib import AbstractContextManager
from pathlib import Path

import pulsar
import pytest

from support.admin import Response, topic_path
from support.certificates import PROVIDERS, Authority, TlsServer
from support.messages import DEADLINE_MS, numbered
from support.server import Process, free_ports, is_listening

PULSAR = Path(__file__).parents[3] / "ci/pulsar"
NAMESPACE = "namespaces/public/default"


class Proxy(Process):
    """A proxy that logs in by `method`, like its clients: `token` or `tls`."""

    def __init__(self, authority: Authority, server: TlsServer, folder: Path, method: str) -> None:
        super().__init__(folder / "proxy.log")
        self.authority = authority
        self.server = server
        self.method = method
        self.tls_port, self.https_port = free_ports()

    def start(self) -> None:
        config = self.log.with_suffix(".conf")
        config.write_text("".join(f"{key}={value}\n" for key, value in self._settings().items()))
        self.launch([PULSAR, "proxy", config])
        self.wait_until_ready(lambda: is_listening(self.tls_port) and is_listening(self.https_port))

    def _settings(self) -> dict[str, object]:
        authority = self.authority
        if self.method == "tls":
            plugin = "AuthenticationTls"
            parameters = f"tlsCertFile:{authority.pem('proxy')},tlsKeyFile:{authority.key('proxy')}"
        else:
            plugin = "AuthenticationToken"
            parameters = f"token:{authority.token('proxy')}"

        return {
            "clusterName": "standalone",
            "bindAddress": "127.0.0.1",
            "advertisedAddress": "127.0.0.1",
            "servicePort": "",
            "webServicePort": "",
            "servicePortTls": self.tls_port,
            "webServicePortTls": self.https_port,
            "httpNumThreads": 16,
            "tlsCertificateFilePath": authority.pem("localhost"),
            "tlsKeyFilePath": authority.key("localhost"),
            "tlsTrustCertsFilePath": authority.pem("ca"),
            "authenticationEnabled": "true",
            "authenticationProviders": PROVIDERS,
            "tokenSecretKey": authority.secret.as_uri(),
            "forwardAuthorizationCredentials": "true",
            "tlsEnabledWithBroker": "true",
            "brokerServiceURLTLS": f"pulsar+ssl://127.0.0.1:{self.server.tls_port}",
            "brokerWebServiceURLTLS": f"https://127.0.0.1:{self.server.https_port}",
            "brokerProxyAllowedTargetPorts": self.server.tls_port,
            "brokerClientTrustCertsFilePath": authority.pem("ca"),
            "brokerClientAuthenticationPlugin": f"org.apache.pulsar.client.impl.auth.{plugin}",
            "brokerClientAuthenticationParameters": parameters,
        }

    def connect(self, role: str) -> AbstractContextManager[pulsar.Client]:
        return self.authority.connect(self.tls_port, role, self.method)

    def request(self, role: str, verb: str, path: str, body: object = None, claimed_role: str = "") -> Response:
        headers = self.authority.bearer(role) if self.method == "token" else {}
        if claimed_role:
            headers["X-Original-Principal"] = claimed_role
        certificate = role if self.method == "tls" else None
        return self.authority.request(
            self.https_port, verb, f"/admin/v2/{path}", body, certificate=certificate, headers=headers
        )


@pytest.fixture(scope="module")
def authority(tmp_path_factory: pytest.TempPathFactory) -> Authority:
    authority = Authority(tmp_path_factory.mktemp("authority"))
    authority.issue("localhost")
    for role in ("proxy", "root", "app", "reader", "guest"):
        authority.issue(role, has_extensions=False)
    return authority


@pytest.fixture(scope="module", params=["token", "tls"])
def proxy(
    request: pytest.FixtureRequest, authority: Authority, tmp_path_factory: pytest.TempPathFactory
) -> Iterator[Proxy]:
    folder = tmp_path_factory.mktemp("proxy")
    settings = {
        "superUserRoles": "root,proxy",
        "proxyRoles": "proxy",
        # The proxy can forward a token for the server to verify, but not a certificate.
        "authenticateOriginalAuthData": "true" if request.param == "token" else "false",
    }
    with TlsServer(authority, folder, **settings).running() as server:
        proxy = Proxy(authority, server, folder, request.param)
        try:
            proxy.start()
            for role, actions in (("app", ["produce", "consume"]), ("reader", ["consume"])):
                response = proxy.request("root", "POST", f"{NAMESPACE}/permissions/{role}", actions)
                assert response.status == 204, response
            yield proxy
        finally:
            proxy.kill()


def test_a_permitted_role_publishes_and_consumes(proxy: Proxy, topic: str) -> None:
    assert proxy.request("root", "PUT", topic_path(topic, "partitions"), 2).status == 204

    with proxy.connect("app") as client:
        consumer = client.subscribe(topic, "sub")
        producer = client.create_producer(topic)
        for payload in numbered(20):
            producer.send(payload)
        assert sorted(consumer.receive(DEADLINE_MS).data() for _ in range(20)) == numbered(20)

    assert proxy.request("app", "GET", topic_path(topic, "subscriptions")).json() == ["sub"]


def test_a_client_does_not_get_the_permissions_of_the_proxy(proxy: Proxy, topic: str) -> None:
    # This role passes the lookup, so its denial comes through the relayed connection.
    with proxy.connect("reader") as client:
        client.subscribe(topic, "sub")
        with pytest.raises(pulsar.AuthorizationError):
            client.create_producer(topic)

    with proxy.connect("guest") as client, pytest.raises(pulsar.AuthorizationError):
        client.subscribe(topic, "other")

    assert proxy.request("root", "GET", topic_path(topic, "subscriptions")).json() == ["sub"]


@pytest.mark.parametrize("role", ["app", "guest"])
def test_an_http_client_does_not_get_the_permissions_of_the_proxy(proxy: Proxy, name: str, role: str) -> None:
    namespace = f"namespaces/public/{name}"
    response = proxy.request(role, "PUT", namespace)
    # The proxy passes a token on, so that request counts as the client's own.
    assert response.status == (403 if proxy.method == "token" else 401), response
    assert role in response.body

    for claimed_role in ("root", "proxy"):
        assert proxy.request(role, "PUT", namespace, claimed_role=claimed_role).status in (401, 403)

    # This would conflict if an earlier request had created the namespace.
    assert proxy.request("root", "PUT", namespace).status == 204


def test_the_credentials_of_the_proxy_alone_are_refused(proxy: Proxy) -> None:
    response = proxy.request("proxy", "GET", "tenants")
    assert response.status == 401, response
    assert "proxyRoles" in response.body
