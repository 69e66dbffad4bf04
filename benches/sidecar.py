"""Compares an application that has a Quorate sidecar with one that uses a remote Valkey.

Needs Linux, root, `ip` and valkey-server; for a trace also zstd. Each host is a network namespace with one node and one
client, which has one request in flight at a time. Valkey has a host of its own and no replica. The two take
turns. Latencies are medians over hosts and turns; CPU time is that of all server processes.
"""

import argparse
import contextlib
import http.client
import json
import os
import random
import shutil
import socket
import subprocess
import tempfile
import time
from collections.abc import Callable, Iterator
from dataclasses import dataclass, fields
from functools import partial
from pathlib import Path
from statistics import median
from typing import Any

from chart import Row, bar_chart
from network import Host, measure_round_trip, network

RESP_PORT, QUIC_PORT, HTTP_PORT = 7379, 7479, 7579
WAIT_MAX_S = 120
TRACE_TURN_REQUESTS, TRACE_WARM_UP_MAX = 3_000, 100_000
# The options of `quorate bench` for each host.
Step = list[list[str]]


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

    def local_reads(self) -> float:
        rows = (row for host in self.sidecars for row in fetch(host, "/metrics").splitlines())
        return sum(float(row.split()[-1]) for row in rows if row.startswith("quorate_local_reads_total"))


@dataclass(frozen=True)
class Workload:
    name: str
    warm_up: list[Step]
    turns: list[Step]


@dataclass(frozen=True)
class Figures:
    read_p50_us: float
    read_p99_us: float
    write_p50_us: float
    write_p99_us: float
    cpu_us_per_request: float
    requests_per_s: float
    local_reads_percent: float
    # Near 100, latencies include waiting for a processor that real hosts would not share.
    machine_busy_percent: float


COLUMNS = [field.name for field in fields(Figures)]
PANELS = {
    "read_p50_us": "Median read, µs",
    "read_p99_us": "p99 read, µs",
    "write_p50_us": "Median write, µs",
    "cpu_us_per_request": "CPU per request, µs",
}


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
def sidecars(args: argparse.Namespace, hosts: list[Host], directory: Path) -> Iterator[Cache]:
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
                "seeds": [f"{seed.address}:{QUIC_PORT}" for seed in hosts],
                "birth": names[:3],
                "max_memory": "1GiB",
            }
            lines = [*(f"{key} = {json.dumps(value)}" for key, value in settings.items()), *args.set]
            (directory / f"{name}.toml").write_text("\n".join(lines))
            command = [args.program, "run", "--config", f"{name}.toml"]
            processes.append(stack.enter_context(running(host, command, directory / f"{name}.log")))
        for name, host, process in zip(names, hosts, processes, strict=True):
            wait_for(partial(fetch, host, "/readyz"), process, directory / f"{name}.log")
        yield Cache("Quorate sidecar", f"127.0.0.1:{RESP_PORT}", [process.pid for process in processes], hosts)


@contextlib.contextmanager
def valkey(args: argparse.Namespace, host: Host, directory: Path) -> Iterator[Cache]:
    command = [args.valkey, "--bind", host.address, "--port", str(RESP_PORT), "--protected-mode", "no", "--save", ""]
    log = directory / "valkey.log"
    with running(host, command, log) as process:
        with host.entered():
            wait_for(lambda: socket.create_connection((host.address, RESP_PORT)).close(), process, log)
        yield Cache("remote Valkey", f"{host.address}:{RESP_PORT}", [process.pid], [])


def zipf(args: argparse.Namespace, count: int, reads_percent: int) -> Workload:
    """Writes are as skewed as reads, so the keys that are read most also change most."""
    seeds = random.Random(reads_percent)
    mix = f"--keys {args.keys} --distribution zipf --ratio {reads_percent}:{100 - reads_percent} --warmup 0s"

    def step(options: str) -> Step:
        return [f"{mix} {options} --seed {seeds.getrandbits(32)}".split() for _ in range(count)]

    warm_up = [step("--populate --pipeline 64 --requests 1")[:1], step("--no-populate --pipeline 16 --duration 4s")]
    turns = [step(f"--no-populate --duration {args.turn}") for _ in range(args.turns)]
    return Workload(f"Zipf, {reads_percent} % reads", warm_up, turns)


def trace(args: argparse.Namespace, count: int, path: Path, directory: Path) -> Workload:
    """Each request goes to a random host, which sends a GET, and a SET after a miss."""
    lines = subprocess.run(["zstd", "-dcf", path], stdout=subprocess.PIPE, check=True).stdout.splitlines(keepends=True)
    name, balancer = path.name.partition(".")[0], random.Random(0)
    warm = min(TRACE_WARM_UP_MAX, len(lines) - args.turns * TRACE_TURN_REQUESTS)
    if warm < TRACE_TURN_REQUESTS:
        raise SystemExit(f"{path} has fewer than {(args.turns + 1) * TRACE_TURN_REQUESTS} requests")

    def step(first: int, requests: int, pipeline: int) -> Step:
        shares = [bytearray() for _ in range(count)]
        for line in lines[first : first + requests]:
            balancer.choice(shares).extend(line)
        files = [directory / f"trace-{first}-{number}" for number in range(count)]
        for file, share in zip(files, shares, strict=True):
            file.write_bytes(share)
        return [["--trace", str(file), "--pipeline", str(pipeline)] for file in files]

    turns = [step(warm + turn * TRACE_TURN_REQUESTS, TRACE_TURN_REQUESTS, 1) for turn in range(args.turns)]
    return Workload(f"Trace {name}", [step(0, warm, 32)], turns)


def send(args: argparse.Namespace, hosts: list[Host], cache: Cache, step: Step) -> list[Any]:
    """Returns the report of each client."""
    command = [args.program, "bench", "--json", "--target", cache.address, "--connections", "1"]
    with contextlib.ExitStack() as stack:
        clients = []
        for host, options in zip(hosts, step, strict=False):
            with host.entered():
                client = subprocess.Popen(command + options, stdout=subprocess.PIPE, stderr=subprocess.PIPE, text=True)
            stack.callback(client.kill)
            clients.append(client)
        outputs = [client.communicate(timeout=WAIT_MAX_S) for client in clients]
    for output, errors in outputs:
        if not output:
            raise SystemExit(f"{cache.name}: {errors}")
    reports = [json.loads(output)["targets"][0] for output, _ in outputs]
    for options, report in zip(step, reports, strict=True):
        if report["failed"]:
            print(f"{cache.name}: {report['failed']} requests FAILED with {' '.join(options)}: {report['errors']}")
    return reports


def think_ms(args: argparse.Namespace, count: int) -> int:
    """Without pauses, many hosts would saturate a small machine, and latencies would show only that."""
    return count - 3 if args.think_ms is None else int(args.think_ms)


def idle_s() -> float:
    """The average of all processors."""
    return float(Path("/proc/uptime").read_text().split()[1]) / (os.cpu_count() or 1)


def measure(args: argparse.Namespace, hosts: list[Host], cache: Cache, step: Step) -> Figures:
    if pause := think_ms(args, len(hosts)):
        step = [[*options, "--think-time", f"{pause}ms"] for options in step]
    local_before, cpu_before, idle_before, start = cache.local_reads(), cache.cpu_s(), idle_s(), time.monotonic()
    reports = send(args, hosts, cache, step)
    cpu_s, idle_share = cache.cpu_s() - cpu_before, (idle_s() - idle_before) / (time.monotonic() - start)
    reads, writes = (sum(report[kind]["count"] for report in reports) for kind in ("get", "set"))

    def latency(kind: str, percentile: str) -> float:
        return median([float(report[kind][percentile]) for report in reports if report[kind]["count"]] or [0])

    return Figures(
        read_p50_us=latency("get", "p50_us"),
        read_p99_us=latency("get", "p99_us"),
        write_p50_us=latency("set", "p50_us"),
        write_p99_us=latency("set", "p99_us"),
        cpu_us_per_request=1e6 * cpu_s / (reads + writes),
        requests_per_s=sum(report["throughput"] for report in reports),
        local_reads_percent=100 * (cache.local_reads() - local_before) / max(reads, 1),
        machine_busy_percent=100 * (1 - idle_share),
    )


def compare(args: argparse.Namespace, hosts: list[Host], caches: list[Cache], workload: Workload) -> Row:
    """Prints the rows of one workload."""
    for cache in caches:
        for step in workload.warm_up:
            send(args, hosts, cache, step)
    turns = [[measure(args, hosts, cache, step) for cache in caches] for step in workload.turns]
    medians = [
        {column: median(getattr(figures, column) for figures in own) for column in COLUMNS}
        for own in zip(*turns, strict=True)
    ]
    ratio = median(ours.read_p50_us / theirs.read_p50_us for ours, theirs in turns)
    for cache, figures, relative in zip(caches, medians, (ratio, 1), strict=True):
        print_row([workload.name, cache.name, *(f"{value:,.0f}" for value in figures.values()), f"{relative:.2f}"])
    note = f"{len(hosts)} hosts, {medians[0]['local_reads_percent']:.0f} % local reads"
    return Row(workload.name, note, [[figures[column] for figures in medians] for column in PANELS])


def print_row(cells: list[str]) -> None:
    print("|", " | ".join(cells), "|", flush=True)


def run(args: argparse.Namespace, count: int) -> list[Row]:
    with contextlib.ExitStack() as stack:
        directory = Path(stack.enter_context(tempfile.TemporaryDirectory()))
        workloads = [zipf(args, count, percent) for percent in args.reads]
        workloads += [trace(args, count, args.trace, directory)] if args.trace else []
        remote, *hosts = stack.enter_context(network(count + 1, args.round_trip_ms / 1000))
        round_trip_ms = 1000 * measure_round_trip(hosts[0], remote)
        print(f"\n{count} hosts, think time {think_ms(args, count)} ms, measured round trip {round_trip_ms:.3f} ms\n")
        caches = [stack.enter_context(own) for own in (sidecars(args, hosts, directory), valkey(args, remote, directory))]
        headings = ["workload", "cache", *(column.replace("_", " ") for column in COLUMNS), "read p50 : Valkey's"]
        print_row(headings)
        print_row(["---"] * len(headings))
        return [compare(args, hosts, caches, workload) for workload in workloads]


def program(name: str) -> str:
    if path := shutil.which(name):
        return os.path.abspath(path)
    raise argparse.ArgumentTypeError(f"there is no program {name}")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--program", type=program, default="target/release/quorate")
    parser.add_argument("--valkey", type=program, default="valkey-server")
    parser.add_argument("--trace", type=Path, help="one key per line; may be compressed with zstd")
    parser.add_argument("--chart", type=Path, help="write an SVG chart to this file")
    parser.add_argument("--nodes", type=int, nargs="+", choices=range(3, 31), default=[3, 10], metavar="N")
    parser.add_argument("--reads", type=int, nargs="*", choices=range(1, 101), default=[95, 50], metavar="PERCENT")
    parser.add_argument("--keys", type=int, default=10_000, help="of the Zipf workloads")
    parser.add_argument("--think-ms", type=int, help="each client's pause between requests; default: 1 per host above three")
    parser.add_argument("--round-trip-ms", type=float, default=1)
    parser.add_argument("--turns", type=int, default=3)
    parser.add_argument("--turn", default="2s", help="the duration of a turn of a Zipf workload")
    parser.add_argument("--set", action="append", default=[], metavar="KEY=VALUE", help="a line of TOML for all nodes")
    args = parser.parse_args()
    if os.geteuid() != 0:
        parser.error("only root can create network namespaces")
    rows = [row for count in args.nodes for row in run(args, count)]
    if args.chart and rows:
        title = f"A sidecar on each host, or one Valkey {args.round_trip_ms:g} ms away"
        note = f"Shorter is better. One client per host; all hosts share {len(os.sched_getaffinity(0))} cores."
        chart = bar_chart(title, note, ["Quorate, three copies", "Valkey, one copy"], list(PANELS.values()), rows)
        args.chart.write_text(chart, encoding="utf-8")


if __name__ == "__main__":
    main()
