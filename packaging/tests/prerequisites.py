"""Provides what a user brings to the chart: keys, a certificate, a bucket and etcd."""

import os

from clients import get
from containers import run
from kubernetes import Json, create_certificate
from node import Node, Pod


def token_key(node: Node) -> Json:
    """Adds a Secret with a key and the superuser's token, and returns the values that use the key."""
    key = node.folder / "secret.key"
    run(os.environ["FOLIO_BIN"], "token", "create-secret-key", key)
    # The token ends in a line break, as it does in a file that a user redirects it to.
    node.release.secrets["tokens"] = {"secret.key": key.read_bytes(), "token": f"{token(node)}\n".encode()}
    return {"auth": {"tokenSecretKey": {"name": "tokens"}}}


def token(node: Node, role: str = "admin") -> str:
    key = node.folder / "secret.key"
    return run(os.environ["FOLIO_BIN"], "token", "create", f"--secret-key={key}", f"--subject={role}").strip()


def certificate(node: Node) -> Json:
    """Adds a Secret with the names that the manual lists, and returns its values. `localhost` is the external name."""
    domain = f"{node.release.namespace}.svc.cluster.local"
    names = [f"DNS:folio.{domain}", f"DNS:*.folio-headless.{domain}", "DNS:localhost"]
    node.release.secrets["tls"] = create_certificate(node.folder, *names)
    return {"tls": {"secretName": "tls"}}


def stores(node: Node) -> Json:
    """Starts etcd and MinIO, and returns the values of a cluster on them."""
    environment = {"HOME": str(node.folder), "PATH": f"{os.environ['FOLIO_CLUSTER_BIN']}:/usr/bin:/bin"}
    etcd = node.create("etcd")
    etcd_url = f"http://{etcd.address}:2379"
    urls = [f"--listen-client-urls={etcd_url}", f"--advertise-client-urls={etcd_url}"]
    etcd.start_from_host(["etcd", f"--data-dir={node.folder}/etcd-data", "--log-level=error", *urls], environment)

    minio = node.create("minio")
    minio_url = f"http://{minio.address}:9000"
    (node.folder / "minio-data/folio").mkdir(parents=True)
    environment |= {"MINIO_ROOT_USER": "folio", "MINIO_ROOT_PASSWORD": "folio-secret"}
    environment |= {"MINIO_UPDATE": "off", "MINIO_BROWSER": "off"}
    minio.start_from_host(["minio", "server", f"{node.folder}/minio-data"], environment)

    etcd.wait_until("it is healthy", lambda: get(f"{etcd_url}/health")[0] == 200)
    minio.wait_until("it is healthy", lambda: get(f"{minio_url}/minio/health/cluster")[0] == 200)
    node.release.secrets["bucket"] = {
        "AWS_ACCESS_KEY_ID": b"folio",
        "AWS_SECRET_ACCESS_KEY": b"folio-secret",
        "AWS_ENDPOINT_URL": minio_url.encode(),
    }
    return {
        "cluster": {
            "enabled": True,
            "storageUrl": "s3://folio/chart",
            "etcdEndpoints": [etcd_url],
            "credentialsSecretName": "bucket",
            "shutdownDelaySeconds": 1,
        }
    }


def admin(node: Node, pod: Pod, command: str) -> str:
    """Runs `folio admin` in a pod, as the superuser."""
    has_tls = "tls" in node.release.secrets
    options = ["--admin-url=https://localhost:8443", "--trust-file=/etc/folio/tls/ca.crt"] if has_tls else []
    return pod.container.check("env", f"FOLIO_TOKEN={token(node)}", "folio", "admin", *options, *command.split())
