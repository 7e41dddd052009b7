"""Installs the Helm chart in a real kube-apiserver, which has no controllers and no nodes."""

import itertools
import json
import os
import secrets
import subprocess
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from pathlib import Path
from typing import Any

from containers import run, wait_until

CHART = Path(__file__).parent.parent / "helm/folio"
KINDS = "statefulsets,services,serviceaccounts,poddisruptionbudgets,configmaps,podmonitors,prometheusrules"

Json = dict[str, Any]

_numbers = itertools.count()


class RefusedError(Exception):
    """Helm or kubectl failed. The message is its output."""


@contextmanager
def background(log: Path, *command: str | Path) -> Iterator[None]:
    with log.open("w") as output, subprocess.Popen(command, stdout=output, stderr=output) as process:
        try:
            yield
        except BaseException:
            print(log.read_text()[-4000:])
            raise
        finally:
            process.kill()


def create_certificate(folder: Path, *names: str) -> dict[str, bytes]:
    """Writes a self-signed tls.crt and its tls.key, and returns the data of a Secret with them."""
    certificate, key = folder / "tls.crt", folder / "tls.key"
    command = "openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -days 1 -subj /CN=admin"
    command += f" -addext basicConstraints=critical,CA:FALSE -addext subjectAltName={','.join(names)}"
    run(*command.split(), "-keyout", key, "-out", certificate)
    return {"tls.crt": certificate.read_bytes(), "tls.key": key.read_bytes(), "ca.crt": certificate.read_bytes()}


class ApiServer:
    def __init__(self, folder: Path) -> None:
        self._folder = folder

    def call(self, program: str, *arguments: str | Path, text: str = "") -> str:
        """Runs helm or kubectl without the user's configuration and variables, which could name another cluster."""
        command = [program, f"--kubeconfig={self._folder}/kubeconfig", *arguments]
        environment = {"PATH": os.environ["PATH"], "HOME": str(self._folder)}
        result = subprocess.run(command, input=text, env=environment, capture_output=True, text=True)
        if result.returncode != 0:
            raise RefusedError(result.stderr + result.stdout)
        return result.stdout

    def create(self, manifest: Json, *options: str) -> Any:
        arguments = ["create", "--filename=-", "--output=json", "--validate=strict", "--warnings-as-errors", *options]
        return json.loads(self.call("kubectl", *arguments, text=json.dumps(manifest)))

    def is_ready(self) -> bool:
        try:
            return self.call("kubectl", "get", "--raw=/readyz") == "ok"
        except RefusedError:
            return False


def _define_operator_kind(api: ApiServer, kind: str) -> None:
    """Defines a kind of the Prometheus Operator without its schema. prometheus.py checks the fields instead."""
    plural, group = f"{kind.lower()}s", "monitoring.coreos.com"
    schema = {"openAPIV3Schema": {"type": "object", "x-kubernetes-preserve-unknown-fields": True}}
    api.create(
        {
            "apiVersion": "apiextensions.k8s.io/v1",
            "kind": "CustomResourceDefinition",
            "metadata": {"name": f"{plural}.{group}"},
            "spec": {
                "group": group,
                "scope": "Namespaced",
                "names": {"kind": kind, "plural": plural},
                "versions": [{"name": "v1", "served": True, "storage": True, "schema": schema}],
            },
        }
    )
    api.call("kubectl", "wait", "--for=condition=Established", f"crd/{plural}.{group}")


@contextmanager
def api_server(folder: Path) -> Iterator[ApiServer]:
    """Runs the server and its etcd on their default ports, which are free in the tests' own network."""
    create_certificate(folder, "IP:127.0.0.1")
    token = secrets.token_hex()
    (folder / "tokens.csv").write_text(f"{token},test,test,system:masters\n")
    cluster = {"server": "https://127.0.0.1:6443", "certificate-authority": f"{folder}/tls.crt"}
    config = {
        "apiVersion": "v1",
        "kind": "Config",
        "clusters": [{"name": "test", "cluster": cluster}],
        "users": [{"name": "test", "user": {"token": token}}],
        "contexts": [{"name": "test", "context": {"cluster": "test", "user": "test"}}],
        "current-context": "test",
    }
    (folder / "kubeconfig").write_text(json.dumps(config))

    etcd = [f"{os.environ['FOLIO_CLUSTER_BIN']}/etcd", f"--data-dir={folder}/etcd", "--log-level=error"]
    server = [
        "kube-apiserver",
        "--etcd-servers=http://127.0.0.1:2379",
        "--bind-address=127.0.0.1",
        "--advertise-address=127.0.0.1",
        "--endpoint-reconciler-type=none",
        "--service-cluster-ip-range=10.45.0.0/16",
        "--service-account-issuer=https://127.0.0.1:6443",
        f"--service-account-key-file={folder}/tls.crt",
        f"--service-account-signing-key-file={folder}/tls.key",
        f"--tls-cert-file={folder}/tls.crt",
        f"--tls-private-key-file={folder}/tls.key",
        f"--token-auth-file={folder}/tokens.csv",
    ]
    with background(folder / "etcd.log", *etcd), background(folder / "server.log", *server):
        api = ApiServer(folder)
        wait_until("kube-apiserver is ready", api.is_ready, interval=1)
        for kind in ("PodMonitor", "PrometheusRule"):
            _define_operator_kind(api, kind)
        yield api


class Release:
    """A release of the chart, in a new namespace with the restricted level of pod security."""

    def __init__(self, api: ApiServer, name: str = "folio") -> None:
        self.api, self.name = api, name
        self.namespace = f"test-{next(_numbers)}"
        self.secrets: dict[str, Mapping[str, bytes]] = {}
        self.objects: list[Json] = []
        labels = {f"pod-security.kubernetes.io/{mode}": "restricted" for mode in ("enforce", "warn")}
        api.create({"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": self.namespace, "labels": labels}})

    def helm(self, values: Json, *arguments: str) -> str:
        text = json.dumps({"image": {"repository": "folio"}, **values}, ensure_ascii=False)
        return self.api.call("helm", *arguments, CHART, f"--namespace={self.namespace}", "--values=-", text=text)

    def kubectl(self, *arguments: str, text: str = "") -> str:
        return self.api.call("kubectl", f"--namespace={self.namespace}", *arguments, text=text)

    def install(self, values: Json) -> str:
        """Installs or upgrades the release, reads its objects back, and returns Helm's output."""
        output = self.helm(values, "upgrade", "--install", self.name)
        self.objects = json.loads(self.kubectl("get", KINDS, "--output=json"))["items"]
        return output

    def all(self, kind: str) -> dict[str, Json]:
        return {item["metadata"]["name"]: item for item in self.objects if item["kind"] == kind}

    def one(self, kind: str) -> Json:
        (item,) = self.all(kind).values()
        return item

    def secret(self, reference: Json) -> bytes:
        return self.secrets[reference["name"]][reference["key"]]

    def admit_pod(self, ordinal: int) -> Any:
        """Submits a pod as the StatefulSet's controller would, and returns it with its defaults."""
        owner = self.one("StatefulSet")
        name = f"{owner['metadata']['name']}-{ordinal}"
        template = owner["spec"]["template"]
        claims = [claim["metadata"]["name"] for claim in owner["spec"].get("volumeClaimTemplates", [])]
        volumes = [{"name": claim, "persistentVolumeClaim": {"claimName": f"{claim}-{name}"}} for claim in claims]
        volumes += template["spec"]["volumes"]
        metadata = {**template["metadata"], "name": name, "namespace": self.namespace}
        spec = {**template["spec"], "volumes": volumes, "hostname": name, "subdomain": owner["spec"]["serviceName"]}
        return self.api.create(
            {"apiVersion": "v1", "kind": "Pod", "metadata": metadata, "spec": spec}, "--dry-run=server"
        )
