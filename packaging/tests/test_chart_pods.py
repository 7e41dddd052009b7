"""Runs the chart's pods, as kube-apiserver returns them, in the unpacked image."""

import json
import ssl
import threading
from concurrent.futures import ThreadPoolExecutor

import pulsar
import pytest

from clients import connect, get
from containers import run, wait_until
from kubernetes import Json
from node import Node
from prerequisites import admin, certificate, stores, token, token_key

pytestmark = pytest.mark.timeout(300)


def test_server_needs_a_token_and_keeps_messages_through_maintenance(node: Node) -> None:
    values = token_key(node)
    login = pulsar.AuthenticationToken(token(node))
    node.release.install(values)
    (pod,) = node.start_all()
    assert pod.container.check("id", "-u") == "10000\n"
    assert "Read-only file system" in pod.container.exec("touch", "/pulsar/conf/a").stderr

    with node.service("folio", 8080) as port:
        url = f"http://localhost:{port}/admin/v2/tenants"
        assert [get(url, bearer)[0] for bearer in (None, token(node, "guest"), token(node))] == [401, 403, 200]
    with node.service("folio", 6650) as port, connect(f"pulsar://localhost:{port}", authentication=login) as client:
        client.subscribe("orders", "billing").close()
        client.create_producer("orders").send(b"hello")
    pod.terminate()

    node.release.install(values | {"maintenance": True})
    pod = node.start(0)
    pod.container.wait_for_output("maintenance")
    pod.container.check("folio", "repair", "/pulsar/data/folio", "--into", "/pulsar/data/repaired")
    pod.container.check("sh", "-c", "cd /pulsar/data && mv folio damaged && mv repaired folio")
    pod.terminate()

    node.release.install(values)
    node.start(0)
    with node.service("folio", 6650) as port, connect(f"pulsar://localhost:{port}", authentication=login) as client:
        assert client.subscribe("orders", "billing").receive(30_000).data() == b"hello"


def test_settings_reach_the_server_literally(node: Node) -> None:
    text = "$(POD_NAME) $$ $HOME \"a\" 'b' \\n: #c {{ d }} <no value> é"
    node.release.secrets["claims"] = {"role": b"$(POD_IP)"}
    settings = {
        "tokenAudienceClaim": text,
        "tokenAudience": "0123",
        "maxMessageSize": 10_485_760,
        "backlogQuotaDefaultLimitBytes": "9007199254740993",
        "defaultRetentionSizeInMB": -1,
        "maxUnackedMessagesPerConsumer": 0,
        "allowAutoTopicCreation": False,
        "pulsar.managedLedger.maxReadCompletionDepth": 7,
    }
    node.release.install(
        {
            # The variables of a Service with this name would stop the server.
            "fullnameOverride": "folio-set",
            "auth": {"allowUnauthenticated": True},
            "settings": settings,
            "secretSettings": {"tokenAuthClaim": {"name": "claims", "key": "role"}},
        }
    )
    address = node.start(0).container.address

    actual = json.loads(get(f"http://{address}:8080/admin/v2/brokers/configuration/runtime")[1])
    for name, value in settings.items():
        assert actual[name] == (value if isinstance(value, str) else json.dumps(value))
    assert actual["tokenAuthClaim"] == "$(POD_IP)"


def test_misspelt_setting_stops_the_server(node: Node) -> None:
    node.release.install(token_key(node) | {"settings": {"maxMesageSize": 1}})
    with pytest.raises(AssertionError, match="did you mean `maxMessageSize`"):
        node.start(0)


def test_server_accepts_a_public_key_and_requires_client_certificates(node: Node) -> None:
    values = certificate(node)
    pem, key = str(node.folder / "tls.crt"), str(node.folder / "tls.key")
    node.release.secrets["issuer"] = {"public.key": run("openssl", "pkey", "-pubout", "-in", key).encode()}
    node.release.secrets["clients"] = {"ca.crt": node.release.secrets["tls"]["ca.crt"]}
    values["auth"] = {"tokenPublicKey": {"name": "issuer"}}
    values["secretMounts"] = ["clients"]
    values["settings"] = {
        "tokenPublicAlg": "ES256",
        "tlsTrustCertsFilePath": "/etc/folio/secrets/clients/ca.crt",
        "tlsRequireTrustedClientCertOnConnect": True,
    }
    node.release.install(values)
    pod = node.start(0)

    bearer = pod.container.check("folio", "token", "create", "--private-key=/etc/folio/tls/tls.key", "--subject=admin")
    tls = ssl.create_default_context(cafile=pem)
    with node.service("folio", 8443) as port:
        url = f"https://localhost:{port}/admin/v2/tenants"
        assert get(url, bearer.strip(), tls)[0] == 0
        tls.load_cert_chain(pem, key)
        assert get(url, bearer.strip(), tls)[0] == 200


def restart_under_load(node: Node, client: pulsar.Client) -> None:
    """Replaces each pod in turn while a producer sends, and expects each message to be stored once and in order."""
    admin(node, node.pods[0], "namespaces set-deduplication public/default --enable")
    admin(node, node.pods[0], "topics create-partitioned-topic orders --partitions 12")
    admin(node, node.pods[0], "topics create-subscription orders --subscription billing")
    producer = client.create_producer("orders", send_timeout_millis=60_000)
    sent: list[int] = []
    must_stop = threading.Event()

    def publish() -> None:
        while not must_stop.wait(0.05):
            producer.send(str(len(sent)).encode())
            sent.append(len(sent))

    def wait_for_each_partition() -> None:
        target = len(sent) + 12
        wait_until("each partition has a new message", lambda: len(sent) > target or publishing.done())

    with ThreadPoolExecutor() as pool:
        publishing = pool.submit(publish)
        try:
            for ordinal in (2, 1, 0):
                node.pods[ordinal].terminate()
                node.start(ordinal)
                wait_for_each_partition()
        finally:
            must_stop.set()
        publishing.result()

    consumer = client.subscribe("orders", "billing")
    partitions: dict[str, list[int]] = {}
    for _ in sent:
        message = consumer.receive(30_000)
        partitions.setdefault(message.topic_name(), []).append(int(message.data()))
    assert sorted(partitions.values()) == [sent[first::12] for first in range(12)]


def test_cluster_survives_a_rolling_restart_and_maintenance(node: Node) -> None:
    values = token_key(node) | stores(node)
    login = pulsar.AuthenticationToken(token(node))
    node.release.install(values)
    node.start_all()
    with node.service("folio", 6650) as port, connect(f"pulsar://localhost:{port}", authentication=login) as client:
        restart_under_load(node, client)
    brokers = admin(node, node.pods[0], "brokers list standalone").split()
    assert sorted(brokers) == sorted(f"{pod.container.address}:8080" for pod in node.pods.values())

    for pod in node.pods.values():
        pod.terminate()
    node.release.install(values | {"maintenance": True})
    container = node.start(0).container
    container.wait_for_output("maintenance")
    container.check("folio", "repair", values["cluster"]["storageUrl"])


def test_external_client_of_a_cluster_survives_a_rolling_restart(node: Node) -> None:
    node.release.install(token_key(node) | stores(node) | certificate(node) | {"externalService": {"enabled": True}})
    node.start_all()
    options: Json = {
        "authentication": pulsar.AuthenticationToken(token(node)),
        "tls_trust_certs_file_path": str(node.folder / "tls.crt"),
        "tls_validate_hostname": True,
    }
    # Only pods can resolve the names that the brokers advertise, so this client depends on the relay.
    with node.service("folio-external", 6651) as port, connect(f"pulsar+ssl://localhost:{port}", **options) as client:
        restart_under_load(node, client)
