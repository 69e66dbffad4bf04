"""Starts Quorate and Valkey on the hosts of `network.py`."""

import argparse
import contextlib
import http.client
import json
import os
import shutil
import socket
import subprocess
import time
from collections.abc import Callable, Iterator
from dataclasses import dataclass, field
from functools import partial
from pathlib import Path

from launcher import server_command
from network import Host

RESP_PORT, QUIC_PORT, HTTP_PORT = 7379, 7479, 7579
WAIT_MAX_S = 120
# Each client pauses for so long per client, so that all together send about 300 requests a second in any layout.
PAUSE_PER_CLIENT_MS = 3


@dataclass(frozen=True)
class Cache:
    name: str
    # As clients see it.
    address: str
    pids: list[int]
    sidecars: list[Host]

    def cpu_s(self) -> float:
        stats = (Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split() for pid in self.pids)
        return sum(int(stat[11]) + int(stat[12]) for stat in stats) / os.sysconf("SC_CLK_TCK")

    def metric(self, name: str) -> float:
        rows = (row for host in self.sidecars for row in fetch(host, "/metrics").splitlines())
        return sum(float(row.split()[-1]) for row in rows if row.startswith(f"quorate_{name}"))


@dataclass(frozen=True)
class Server:
    host: Host
    process: subprocess.Popen[bytes]
    log: Path

    def until(self, command: str, text: str) -> None:
        wait_for(partial(expect, self.host, command, text), self.process, self.log)


def fetch(host: Host, path: str) -> str:
    with host.entered(), contextlib.closing(http.client.HTTPConnection("127.0.0.1", HTTP_PORT, timeout=10)) as node:
        node.request("GET", path)
        response = node.getresponse()
        page = response.read().decode()
    if response.status != http.client.OK:
        raise ConnectionError(page)
    return page


def wait_for(attempt: Callable[[], object], process: subprocess.Popen[bytes], log: Path) -> None:
    deadline = time.monotonic() + WAIT_MAX_S
    while time.monotonic() < deadline and process.poll() is None:
        with contextlib.suppress(ConnectionError):
            attempt()
            return
        time.sleep(0.1)
    raise SystemExit(f"{log.stem} did not become ready:\n{log.read_text()}")


@contextlib.contextmanager
def running(host: Host, command: list[str], log: Path) -> Iterator[subprocess.Popen[bytes]]:
    with host.entered(), log.open("w") as output:
        process = subprocess.Popen(command, cwd=log.parent, stdout=output, stderr=output)
    try:
        yield process
    finally:
        process.kill()
        process.wait()


@contextlib.contextmanager
def sidecars(args: argparse.Namespace, hosts: list[Host], members: int, directory: Path) -> Iterator[Cache]:
    """The hosts after the members have proxies."""
    names = [f"node-{number}" for number in range(len(hosts))]
    for words in [["init", "--cluster", "bench"], *(["issue", "--node", name] for name in names)]:
        subprocess.run([args.program, "certs", *words], cwd=directory, capture_output=True, check=True)
    with contextlib.ExitStack() as stack:
        processes = []
        for name, host in zip(names, hosts, strict=True):
            settings = {
                "cluster": "bench",
                "node": name,
                "data_dir": f"{directory}/{name}",
                "ca_file": f"{directory}/certs/ca.pem",
                "cert_file": f"{directory}/certs/{name}.pem",
                "key_file": f"{directory}/certs/{name}.key",
                "quic_listen": f"{host.address}:{QUIC_PORT}",
                "seeds": [f"{seed.address}:{QUIC_PORT}" for seed in hosts[:members]],
                **({"birth": names[:3]} if host in hosts[:members] else {"role": "proxy"}),
                **({"zone": host.zone} if host.zone else {}),
                "max_memory": "1GiB",
            }
            lines = [*(f"{key} = {json.dumps(value)}" for key, value in settings.items()), *args.set]
            (directory / f"{name}.toml").write_text("\n".join(lines))
            command = [args.program, "run", "--config", f"{name}.toml"]
            processes.append(stack.enter_context(running(host, command, directory / f"{name}.log")))
        for name, host, process in zip(names, hosts, processes, strict=True):
            wait_for(partial(fetch, host, "/readyz"), process, directory / f"{name}.log")
        yield Cache("Quorate", f"127.0.0.1:{RESP_PORT}", [process.pid for process in processes], hosts)


def expect(host: Host, command: str, text: str) -> None:
    """Raises `ConnectionError` unless the Valkey of a host has this text in its reply."""
    with host.entered(), socket.create_connection((host.address, RESP_PORT), timeout=10) as server:
        server.sendall(f"{command}\r\nQUIT\r\n".encode())
        reply = server.makefile().read()
    if text not in reply:
        raise ConnectionError(reply)


@contextlib.contextmanager
def valkey_server(args: argparse.Namespace, host: Host, directory: Path, *options: str) -> Iterator[Server]:
    command = server_command(args.valkey, RESP_PORT, "--bind", host.address, "--protected-mode", "no", *options)
    log = directory / host.address / "valkey.log"
    log.parent.mkdir()
    with running(host, command, log) as process:
        server = Server(host, process, log)
        server.until("PING", "PONG")
        yield server


@contextlib.contextmanager
def valkey(args: argparse.Namespace, hosts: list[Host], directory: Path) -> Iterator[Cache]:
    """All hosts but the first have replicas."""
    primary, *replicas = hosts
    with contextlib.ExitStack() as stack:
        servers = [stack.enter_context(valkey_server(args, primary, directory))]
        for host in replicas:
            options = ["--replicaof", primary.address, str(RESP_PORT)]
            servers.append(stack.enter_context(valkey_server(args, host, directory, *options)))
            servers[-1].until("INFO replication", "master_link_status:up")
        yield Cache("Valkey", f"{primary.address}:{RESP_PORT}", [server.process.pid for server in servers], [])


def idle_s() -> float:
    """The average of all processors."""
    return float(Path("/proc/uptime").read_text().split()[1]) / (os.cpu_count() or 1)


@dataclass(frozen=True)
class Machine:
    """Measures from its creation on. On a busy machine, latencies include waits for processors that real hosts would not share."""

    idle_before_s: float = field(default_factory=idle_s)
    start: float = field(default_factory=time.monotonic)

    def busy_percent(self) -> float:
        return 100 * (1 - (idle_s() - self.idle_before_s) / (time.monotonic() - self.start))


def print_row(cells: list[str]) -> None:
    print("|", " | ".join(cells), "|", flush=True)


def program(name: str) -> str:
    if path := shutil.which(name):
        return os.path.abspath(path)
    raise argparse.ArgumentTypeError(f"there is no program {name}")
