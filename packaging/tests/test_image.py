"""The image's defaults, volumes and scripts."""

import json
import os
import signal
import time
from collections.abc import Callable
from pathlib import Path

import pulsar
import pytest

from clients import connect, get, publish_and_consume
from containers import Container, run

READY = "messaging service is ready"
APPLY_AND_START = ["sh", "-c", "bin/apply-config-from-env.py conf/standalone.conf && bin/pulsar standalone"]
STOCK_FILE = Path(__file__).parents[2] / "server/tests/serve/configuration/pulsar.conf"


def settings(container: Container) -> dict[str, str]:
    container.wait_for_output(READY)
    return dict(json.loads(get(f"http://{container.address}:8080/admin/v2/brokers/configuration/runtime")[1]))


def test_archive_is_under_40_mb(capsys: pytest.CaptureFixture[str]) -> None:
    size = os.path.getsize(os.environ["FOLIO_IMAGE"])
    with capsys.disabled():
        print(f"\nimage: {size / 1e6:.1f} MB")
    assert size < 40e6


def test_archive_also_has_the_format_of_docker_save() -> None:
    config = run("skopeo", "inspect", "--config", f"docker-archive:{os.environ['FOLIO_IMAGE']}")
    assert json.loads(config)["config"]["Cmd"] == ["bin/pulsar", "standalone"]


def test_default_command_serves_other_hosts_and_warns_once(
    container: Container, capsys: pytest.CaptureFixture[str]
) -> None:
    started = time.monotonic()
    container.start()
    container.wait_for_output(READY)
    with capsys.disabled():
        print(f"\nimage: ready after {time.monotonic() - started:.2f} s")
    publish_and_consume(f"pulsar://{container.address}:6650")
    publish_and_consume(f"http://{container.address}:8080", "looked-up-over-http")
    assert container.check("sh", "-c", "id -u; pwd; command -v pulsar") == "10000\n/pulsar\n/pulsar/bin/pulsar\n"
    assert container.stop(signal.SIGINT) == 0
    assert ["no authentication" in line for line in container.stderr.splitlines()] == [True]


@pytest.mark.parametrize("separator", [" && ", "; ", "\n"])
@pytest.mark.parametrize("end", ["", "\n"])
def test_sigterm_reaches_the_last_command_of_a_shell(container: Container, separator: str, end: str) -> None:
    container.start(["sh", "-c", f"bin/apply-config-from-env.py conf/standalone.conf{separator}pulsar standalone{end}"])
    container.wait_for_output(READY)
    assert container.check("cat", "/proc/1/comm") == "folio\n"
    assert container.stop() == 0


def test_missing_namespace_is_refused(container: Container) -> None:
    container.start()
    container.wait_for_output(READY)
    with connect(f"pulsar://{container.address}:6650") as client, pytest.raises(pulsar.TopicNotFound):
        client.create_producer("persistent://public/missing/orders")


def test_data_volume_outlives_its_container(create: Callable[[str], Container], tmp_path: Path) -> None:
    volume = tmp_path / "volume"
    (volume / "standalone").mkdir(parents=True)
    os.chown(volume, 10000, 0)
    for name, flags, expected in [("first", [], 404), ("second", [], 200), ("third", ["--wipe-data"], 404)]:
        container = create(name)
        container.mount("/pulsar/data", "--bind", volume)
        container.start(["bin/pulsar", "standalone", *flags])
        container.wait_for_output(READY)
        assert get(f"http://{container.address}:8080/admin/v2/persistent/public/default/orders/stats")[0] == expected
        publish_and_consume(f"pulsar://{container.address}:6650")
        assert container.stop() == 0
        assert ("Created namespace" in container.stdout) == (expected == 404)
        assert "has Apache Pulsar's data" in container.stderr
    assert (volume / "standalone").is_dir()


def test_data_volume_of_another_user_is_reported(container: Container) -> None:
    container.mount("/pulsar/data", "--types=tmpfs", "--options=mode=755", "tmpfs")
    container.start()
    assert (container.wait(), container.stdout) == (2, "")
    assert "user 10000 must be able to write to /pulsar/data" in container.stderr


@pytest.mark.parametrize("flags", [[], ["--wipe-data"]])
def test_store_of_another_user_is_reported(container: Container, flags: list[str]) -> None:
    container.mount_tmpfs("/pulsar/data")
    store = container.root / "pulsar/data/folio"
    store.mkdir(0o700)
    os.chown(store, 10001, 0)
    container.start(["bin/pulsar", "standalone", *flags])
    assert container.wait() == 2
    assert "its owner is user 10001, but this process runs as user 10000" in container.stderr


@pytest.mark.parametrize("is_writable", [True, False])
@pytest.mark.parametrize("has_stock_file", [True, False])
def test_conf_volume_keeps_defaults_and_variables(
    container: Container, tmp_path: Path, is_writable: bool, has_stock_file: bool
) -> None:
    volume = tmp_path / "volume"
    volume.mkdir()
    if has_stock_file:
        (volume / "standalone.conf").write_text(f"{STOCK_FILE.read_text()}webServicePort=8080\n")
    run("chown", "--recursive", "10000:0", volume)
    container.mount("/pulsar/conf", "--bind", f"--options={'rw' if is_writable else 'ro'}", volume)
    container.start(APPLY_AND_START, {"clusterName": "eu", "PULSAR_PREFIX_maxMessageSize": "4096"})
    expected = {"clusterName": "eu", "maxMessageSize": "4096", "autoNamespaceCreationEnabled": "false"}
    assert expected.items() <= settings(container).items()


def test_settings_can_be_edited_in_the_file(container: Container) -> None:
    script = """sed -i s/maxMessageSize=5242880/maxMessageSize=4096/ conf/standalone.conf
        clusterName=eu bin/apply-config-from-env.py conf/standalone.conf
        exec bin/pulsar standalone --advertised-address=example.test"""
    container.start(["sh", "-c", script], {"PULSAR_PREFIX_pulsar.managedLedger.maxReadCompletionDepth": "3"})
    expected = {"clusterName": "eu", "maxMessageSize": "4096", "advertisedAddress": "example.test"}
    assert expected.items() <= settings(container).items()
    assert settings(container)["pulsar.managedLedger.maxReadCompletionDepth"] == "3"


def test_applied_values_stay_text(container: Container) -> None:
    container.write("/tmp/a.conf", "\ufeff# a=1\r\nb = 1\\\n  c=1\nc=1\\\\\rd=1\\\n  a=1\n# Unchanged", 0o666)
    variables = {"a": "$(id) & \\ é", "b": "1\ne=2", "c": "2", "PULSAR_PREFIX_c": "3", "PULSAR_PREFIX_f": "", "g": "1"}
    container.start(["bin/apply-config-from-env.py", "/tmp/a.conf"], variables)
    assert container.wait() == 0
    expected = "a=$(id) & \\\\ é\nb=1\\ne=2\nc=3\nd=1\\\n  a=1\n# Unchanged\nf=\n"
    assert (container.root / "tmp/a.conf").read_text() == expected


@pytest.mark.parametrize(
    ("command", "expected"),
    [
        ("entryFilterNames=filter bin/pulsar standalone", "`entryFilterNames` must be empty"),
        ("webServicePort=6650 bin/pulsar standalone", "cannot listen"),
        ("bin/pulsar standalone --bookkeeper-dir /volume", "does not support --bookkeeper-dir"),
        ("bin/pulsar standalone --wipe-data=false", "does not support --wipe-data"),
        ("bin/pulsar standalone -a", "-a needs a value"),
        ("bin/pulsar standalone -c missing.conf", "cannot read missing.conf"),
        ("bin/pulsar bookie", "only these commands"),
        ("bin/pulsar tokens create-secret-key -a RS256", "must be HS256"),
        ("bin/apply-config-from-env.py conf/bookkeeper.conf", "cannot read conf/bookkeeper.conf"),
        (r"printf 'a\0=\0' >a.conf; bin/apply-config-from-env.py a.conf", "must be encoded as UTF-8"),
        ("bin/apply-config-from-env.py /usr/share/folio/client.conf", "user 10000 cannot write"),
        ("bin/apply-config-from-env-with-prefix.py", "usage"),
    ],
)
def test_failure_names_its_cause_and_prints_no_readiness(container: Container, command: str, expected: str) -> None:
    container.start(["sh", "-c", command])
    assert (container.wait(), container.stdout) == (2, "")
    assert expected in container.stderr


@pytest.mark.parametrize("algorithm", ["HS512", "RS256", "ES256", "ES384"])
def test_server_accepts_the_keys_and_tokens_of_pulsar_tokens(container: Container, algorithm: str) -> None:
    if algorithm.startswith("HS"):
        script = f"""export tokenSecretKey="data:;base64,$(bin/pulsar tokens create-secret-key -a {algorithm} -b)"
            bin/pulsar tokens create -sk "$tokenSecretKey" -s shop -e 600 >token"""
    else:
        script = f"""export tokenPublicKey=file:///pulsar/b tokenPublicAlg={algorithm}
            bin/pulsar tokens create-key-pair -a {algorithm} --output-private-key a --output-public-key b
            bin/pulsar tokens create --private-key file:///pulsar/a --subject shop --expiry-time 1y >token"""
    settings = {"authenticationEnabled": "true", "superUserRoles": "shop"}
    container.start(["sh", "-ec", f"{script}\nexec bin/pulsar standalone"], settings)
    container.wait_for_output(READY)
    url = f"http://{container.address}:8080/admin/v2/tenants"
    assert (get(url)[0], get(url, container.check("cat", "token").strip())[0]) == (401, 200)


def test_authentication_turns_authorization_on(container: Container) -> None:
    script = """export tokenSecretKey="data:;base64,$(bin/pulsar tokens create-secret-key -b)"
        bin/pulsar tokens create -sk "$tokenSecretKey" -s shop >token
        bin/apply-config-from-env.py conf/standalone.conf
        exec bin/pulsar standalone"""
    container.start(["sh", "-ec", script], {"authenticationEnabled": "true", "superUserRoles": "root"})
    container.wait_for_output(READY)
    assert get(f"http://{container.address}:8080/admin/v2/tenants", container.check("cat", "token").strip())[0] == 403


def test_server_uses_a_certificate_made_in_the_container(container: Container) -> None:
    script = """openssl req -x509 -newkey rsa:2048 -nodes -days 1 -subj /CN=localhost -out cert.pem -keyout key.pem
        exec bin/pulsar standalone"""
    tls = {"webServicePortTls": "8443", "tlsCertificateFilePath": "cert.pem", "tlsKeyFilePath": "key.pem"}
    container.start(["sh", "-ec", script], tls)
    container.wait_for_output(READY)
    assert container.check("curl", "--cacert", "cert.pem", "https://localhost:8443/admin/v2/brokers/health") == "ok"
