"""Controls the etcd members and the S3 server that `ci/cluster-servers` has started."""

import http.client
import os
import re
import shutil
import signal
import subprocess
from collections.abc import Iterator
from contextlib import closing, contextmanager
from dataclasses import dataclass
from io import BytesIO
from pathlib import Path
from urllib.parse import urlsplit

from minio import Minio

ROOT = Path(__file__).resolve().parents[4]
ETCD_MEMBERS = ("etcd1", "etcd2", "etcd3")


@dataclass(frozen=True)
class StoredObject:
    size: int
    etag: str


class Servers:
    """The servers, which are named `etcd1`, `etcd2`, `etcd3` and `s3`."""

    def __init__(self) -> None:
        assert "FOLIO_SERVERS" in os.environ, "run this with ci/cluster, which starts the servers"
        # Holds the data of each server, and all logs.
        self.directory = Path(os.environ["FOLIO_SERVERS"])
        self.etcd = os.environ["FOLIO_ETCD"]
        self.s3_url = os.environ["AWS_ENDPOINT_URL"]
        self.bucket = os.environ["FOLIO_BUCKET"]
        self._s3 = Minio(
            urlsplit(self.s3_url).netloc,
            access_key=os.environ["AWS_ACCESS_KEY_ID"],
            secret_key=os.environ["AWS_SECRET_ACCESS_KEY"],
            region=os.environ["AWS_REGION"],
            secure=False,
        )
        self._stopped: set[str] = set()

    def kill(self, *names: str) -> None:
        """Sends SIGKILL to servers and waits for them to end."""
        for name in names:
            self._stopped.add(name)
            self._call("kill_server", name)

    def start_stopped(self) -> None:
        """Starts the servers that were killed, and waits until all are healthy."""
        while self._stopped:
            self._call("start_server", self._stopped.pop())
        self._call("wait_for_servers")

    @contextmanager
    def paused(self, *names: str) -> Iterator[None]:
        """Pauses servers with SIGSTOP for the duration of a `with` block."""
        pids = [int(self._call("server_pid", name)) for name in names]
        try:
            for pid in pids:
                os.kill(pid, signal.SIGSTOP)
            yield
        finally:
            for pid in pids:
                os.kill(pid, signal.SIGCONT)

    def etcd_leader(self) -> str:
        return self._call("etcd_leader")

    def erase_etcd(self) -> None:
        """Kills all members and deletes their data."""
        self.kill(*ETCD_MEMBERS)
        for name in ETCD_MEMBERS:
            shutil.rmtree(self.directory / name)

    def etcd_counter(self, name: str) -> float:
        """Returns a metric of the first member."""
        connection = http.client.HTTPConnection(urlsplit(self.etcd.split(",")[0]).netloc, timeout=60)
        with closing(connection):
            connection.request("GET", "/metrics")
            match = re.search(rf"^{name} (\S+)$", connection.getresponse().read().decode(), re.MULTILINE)
        assert match, f"etcd has no metric {name}"
        return float(match[1])

    def save_snapshot(self, file: Path) -> None:
        """Backs etcd up as docs/server/recovery.md describes."""
        self._etcdctl("--endpoints", self.etcd.split(",")[0], "snapshot", "save", str(file))

    def restore_snapshot(self, file: Path) -> None:
        """Restores etcd as docs/server/recovery.md describes, and starts it."""
        self.erase_etcd()
        first_peer_port = int(os.environ["FOLIO_SERVERS_PORT"]) + len(ETCD_MEMBERS)
        peers = {name: f"http://127.0.0.1:{port}" for port, name in enumerate(ETCD_MEMBERS, first_peer_port)}
        members = ",".join(f"{name}={url}" for name, url in peers.items())
        for name, url in peers.items():
            arguments = ["--name", name, "--data-dir", str(self.directory / name), "--initial-cluster", members]
            self._etcdctl("snapshot", "restore", str(file), *arguments, "--initial-advertise-peer-urls", url)
        self.start_stopped()

    def objects(self, prefix: str) -> dict[str, StoredObject]:
        """Lists the objects below a prefix."""
        listing = self._s3.list_objects(self.bucket, f"{prefix}/", recursive=True)
        return {str(item.object_name): StoredObject(item.size or 0, str(item.etag)) for item in listing}

    def upload_url(self, name: str) -> str:
        """Returns a URL that accepts a PUT of the object `name` without credentials."""
        return self._s3.presigned_put_object(self.bucket, name)

    def read_object(self, name: str) -> bytes:
        with closing(self._s3.get_object(self.bucket, name)) as response:
            return response.read()

    def copy_objects(self, prefix: str, to: str) -> None:
        """Copies the objects below a prefix to another, as a replica of the bucket would have them."""
        for name in self.objects(prefix):
            data = self.read_object(name)
            self._s3.put_object(self.bucket, to + name.removeprefix(prefix), BytesIO(data), len(data))

    def delete_object(self, name: str) -> None:
        self._s3.remove_object(self.bucket, name)

    def erase_objects(self, prefix: str) -> None:
        """Frees the disk space of the objects below a prefix at once. After a DELETE, MinIO takes minutes."""
        shutil.rmtree(self.directory / "s3" / self.bucket / prefix, ignore_errors=True)

    def _call(self, *arguments: str) -> str:
        return _run("bash", str(ROOT / "ci/cluster-servers"), *arguments)

    def _etcdctl(self, *arguments: str) -> None:
        _run(f"{os.environ['FOLIO_CLUSTER_BIN']}/etcdctl", *arguments)


def _run(*command: str) -> str:
    result = subprocess.run(command, stdin=subprocess.DEVNULL, capture_output=True, text=True, check=False)
    assert result.returncode == 0, f"{' '.join(command)} failed:\n{result.stderr}"
    return result.stdout.strip()
