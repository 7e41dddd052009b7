"""The certificates that `openssl` creates by default, and the warnings about misconfigured clients."""

import os
import shutil
import subprocess
from pathlib import Path

import pytest

from support.certificates import Authority, TlsServer, folio
from support.issuer import openssl
from support.messages import DEADLINE_MS, wait_until

pytestmark = pytest.mark.skipif(
    "FOLIO_BIN" not in os.environ or "ci/pulsar" in os.environ.get("SERVER_COMMAND", ""), reason="starts Folio"
)


@pytest.fixture
def authority(tmp_path: Path) -> Authority:
    return Authority(tmp_path)


def issue_version_1(authority: Authority, name: str) -> None:
    authority.issue(name, has_extensions=False)
    if b"Version: 1" not in openssl("x509", "-in", authority.pem(name), "-text"):
        pytest.skip("this OpenSSL issues version 3 certificates")


@pytest.mark.parametrize("is_self_signed", [False, True])
def test_a_default_certificate_identifies_a_client(authority: Authority, tmp_path: Path, is_self_signed: bool) -> None:
    authority.issue("localhost")
    if is_self_signed:
        authority.self_sign("root")
    else:
        issue_version_1(authority, "root")
    trusted = authority.pem("root" if is_self_signed else "ca")

    with TlsServer(authority, tmp_path, tlsTrustCertsFilePath=trusted).running() as server:
        with authority.connect(server.tls_port, "root", "tls") as client:
            consumer = client.subscribe("orders", "sub")
            client.create_producer("orders").send(b"hello")
            assert consumer.receive(DEADLINE_MS).data() == b"hello"

        listed = folio(
            "admin",
            f"--admin-url=https://localhost:{server.https_port}",
            f"--trust-file={authority.pem('ca')}",
            "--auth-plugin=org.apache.pulsar.client.impl.auth.AuthenticationTls",
            f"--auth-params=tlsCertFile:{authority.pem('root')},tlsKeyFile:{authority.key('root')}",
            "tenants",
            "list",
        )
        assert "public" in listed.stdout, listed.stderr


@pytest.mark.parametrize("is_self_signed", [False, True])
def test_the_shell_commands_say_how_to_reissue_a_servers_certificate(
    authority: Authority, tmp_path: Path, is_self_signed: bool
) -> None:
    if is_self_signed:
        authority.self_sign("localhost")
    else:
        issue_version_1(authority, "localhost")
    trust = f"--trust-file={authority.pem('localhost' if is_self_signed else 'ca')}"
    server = TlsServer(authority, tmp_path, anonymousUserRole="root")
    admin = ["admin", f"--admin-url=https://localhost:{server.https_port}"]
    commands = [
        [*admin, trust, "tenants", "list"],
        ["produce", "orders", "-m", "hello", f"--url=pulsar+ssl://localhost:{server.tls_port}", trust],
    ]

    with server.running():
        assert "public" in folio(*admin, "--tls-allow-insecure", "tenants", "list").stdout
        (remedy,) = {folio(*command).stderr.split("`")[1] for command in commands}

    shutil.copy(authority.pem("localhost"), tmp_path / "old.pem")
    shutil.copy(authority.key("localhost"), tmp_path / "key.pem")
    subprocess.run(["sh", "-c", remedy.replace("HOST", "localhost")], cwd=tmp_path, check=True)
    shutil.copy(tmp_path / "new.pem", authority.pem("localhost"))

    with server.running():
        for command in commands:
            result = folio(*command)
            assert result.returncode == 0, result.stderr


def test_a_replicator_says_how_to_reissue_a_certificate_that_other_clients_accept(
    authority: Authority, tmp_path: Path
) -> None:
    issue_version_1(authority, "localhost")
    settings = {"anonymousUserRole": "root", "brokerClientTrustCertsFilePath": authority.pem("ca")}

    with (
        TlsServer(authority, tmp_path / "us", clusterName="us", **settings).running() as us,
        TlsServer(authority, tmp_path / "eu", clusterName="eu", **settings).running() as eu,
    ):
        for method, path, body in (
            ("PUT", "clusters/eu", {"brokerServiceUrlTls": f"pulsar+ssl://localhost:{eu.tls_port}"}),
            ("POST", "namespaces/public/default/replication", ["us", "eu"]),
        ):
            assert authority.request(us.https_port, method, f"/admin/v2/{path}", body).status == 200
        with authority.connect(us.tls_port, "root", "token") as client:
            client.create_producer("orders").send(b"hello")

        wait_until(lambda: "reissue it as version 3" in us.log_text(), "the replicator has logged the remedy")


def test_a_refused_certificate_and_a_refused_scrape_are_each_logged_once(authority: Authority, tmp_path: Path) -> None:
    authority.issue("localhost")
    issue_version_1(authority, "root")
    authority.self_sign("other")

    with TlsServer(authority, tmp_path, tlsTrustCertsFilePath=authority.pem("other")).running() as server:
        assert authority.request(server.https_port, "GET", "/metrics", headers=authority.bearer("root")).status == 200
        assert authority.request(server.https_port, "GET", "/admin/v2/tenants").status == 401
        assert "authenticateMetricsEndpoint" not in server.log_text()

        for _ in range(3):
            with pytest.raises(OSError):
                authority.request(server.https_port, "GET", "/admin/v2/tenants", certificate="root")
            assert authority.request(server.https_port, "GET", "/metrics").status == 401

        wait_until(lambda: "add its issuer" in server.log_text(), "the server has logged the remedy")
        assert server.log_text().count("add its issuer") == 1
        assert server.log_text().count("authenticateMetricsEndpoint") == 1
