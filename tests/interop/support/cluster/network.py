"""Gives each broker a network namespace, and drops or throttles its packets.

The tests run in a namespace that `ci/cluster` has created. It has the servers and the clients, and routes
between the brokers.
"""

import os
import socket
import subprocess
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass
from pathlib import Path

from support.cluster.waiting import wait_for


@dataclass(frozen=True)
class Host:
    """Where a broker runs. By default, that is the loopback interface."""

    address: str = "127.0.0.1"
    # The command that enters the namespace, and the name of the link at both of its ends.
    enter: tuple[str, ...] = ()
    link: str = ""


def _run(command: str, enter: tuple[str, ...] = ()) -> None:
    subprocess.run([*enter, *command.split()], check=True)


@contextmanager
def _host(number: int) -> Iterator[Host]:
    with subprocess.Popen(["unshare", "--net", "cat"], stdin=subprocess.PIPE) as holder:
        namespace = Path(f"/proc/{holder.pid}/ns/net")
        wait_for(lambda: namespace.readlink() != Path("/proc/self/ns/net").readlink(), "a new namespace")
        host = Host(f"10.77.{number}.2", ("nsenter", f"--net={namespace}"), f"broker{number}")
        _run(f"ip link add name {host.link} type veth peer name {host.link} netns {holder.pid}")
        for enter, end in (((), 1), (host.enter, 2)):
            _run(f"ip address add 10.77.{number}.{end}/24 dev {host.link}", enter)
            _run(f"ip link set {host.link} up", enter)
        _run("ip link set lo up", host.enter)
        _run(f"ip route add default via 10.77.{number}.1", host.enter)
        try:
            yield host
        finally:
            _run(f"ip link delete {host.link}")


@contextmanager
def separate_hosts(count: int) -> Iterator[list[Host]]:
    """Creates namespaces for the duration of a `with` block."""
    assert [name for _, name in socket.if_nameindex()] == ["lo"], "run this with `ci/cluster`"
    assert os.environ["FOLIO_SERVERS_HOST"].startswith("10.77.")
    Path("/proc/sys/net/ipv4/ip_forward").write_text("1", encoding="ascii")
    with ExitStack() as stack:
        yield [stack.enter_context(_host(number)) for number in range(1, count + 1)]


@contextmanager
def dropping(hosts: list[Host], ports: str = "1-65535") -> Iterator[None]:
    """Silently drops the packets between hosts and a range of other ports, for the duration of a `with` block."""
    addresses = ", ".join(host.address for host in hosts)
    rules = f"""table ip faults {{
        chain sent {{ type filter hook prerouting priority 0; ip saddr {{ {addresses} }} tcp dport {ports} drop; }}
        chain received {{ type filter hook postrouting priority 0; ip daddr {{ {addresses} }} tcp sport {ports} drop; }}
    }}"""
    subprocess.run(["nft", "--file", "-"], input=rules, text=True, check=True)
    try:
        yield
    finally:
        _run("nft delete table ip faults")


@contextmanager
def hiding(hosts: list[Host]) -> Iterator[None]:
    """Keeps the clients from connecting to hosts, for the duration of a `with` block. Other hosts still can."""
    addresses = ", ".join(host.address for host in hosts)
    rules = f"""table ip hidden {{
        chain sent {{
            type filter hook output priority 0; ip daddr {{ {addresses} }} tcp flags & (syn | ack) == syn drop;
        }}
    }}"""
    subprocess.run(["nft", "--file", "-"], input=rules, text=True, check=True)
    try:
        yield
    finally:
        _run("nft delete table ip hidden")


def throttle(host: Host, megabits: int, *, upload: bool) -> None:
    """Limits one direction of a host's link."""
    shaper = f"tc qdisc replace dev {host.link} root tbf rate {megabits}mbit burst 64kb latency 100ms"
    _run(shaper, host.enter if upload else ())
