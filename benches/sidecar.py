"""Compares an application that has a Quorate sidecar with one that uses a remote Valkey.

Needs Linux, root, `ip` and valkey-server; for a trace also zstd. Each host is a network namespace with one node and one
client, which has one request in flight at a time. Members behind proxies have no client. Valkey has a host of its
own, and no replica. The two take turns.
Latencies are medians over hosts and turns; CPU time is that of all server processes.
`zones.py` describes the last table, for which the hosts are in three zones.
"""

import argparse
import contextlib
import json
import os
import random
import subprocess
import sys
import tempfile
from dataclasses import dataclass, fields
from pathlib import Path
from statistics import median
from typing import Any

import zones
from caches import (
    PAUSE_PER_CLIENT_MS,
    WAIT_MAX_S,
    Cache,
    Machine,
    print_row,
    program,
    sidecars,
    valkey,
)
from network import Host, measure_round_trip, network
from results import record

TRACE_TURN_REQUESTS, TRACE_WARM_UP_MAX = 1_500, 100_000
# The options of `quorate bench` for each host.
Step = list[list[str]]


@dataclass(frozen=True)
class Workload:
    name: str
    warm_up: list[Step]
    turns: list[Step]
    # In place of `quorate bench`.
    client: tuple[str, ...] = ()


@dataclass(frozen=True)
class Figures:
    read_p50_us: float
    read_p99_us: float
    write_p50_us: float
    write_p99_us: float
    cpu_us_per_request: float
    requests_per_s: float
    local_reads_percent: float
    machine_busy_percent: float
    # Leases that are refused to slow nodes.
    sessions_barred: float


COLUMNS = [field.name for field in fields(Figures)]


def zipf(args: argparse.Namespace, count: int, reads_percent: int) -> Workload:
    """Writes are as skewed as reads, so the keys that are read most also change most."""
    seeds = random.Random(reads_percent)
    mix = f"--keys {args.keys} --distribution zipf --ratio {reads_percent}:{100 - reads_percent} --warmup 0s"

    def step(options: str) -> Step:
        return [f"{mix} {options} --seed {seeds.getrandbits(32)}".split() for _ in range(count)]

    warm_up = [step("--populate --pipeline 64 --requests 1")[:1], step("--no-populate --pipeline 16 --duration 4s")]
    turns = [step(f"--no-populate --duration {args.turn}") for _ in range(args.turns)]
    return Workload(f"Zipf {reads_percent}", warm_up, turns)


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
    return Workload(name, [step(0, warm, 32)], turns)


def web(args: argparse.Namespace, count: int) -> Workload:
    """See `web_mix.py`."""
    seeds = random.Random(0)

    def step(duration: str) -> Step:
        return [["--duration", duration, "--seed", str(seeds.getrandbits(32))] for _ in range(count)]

    client = (sys.executable, str(Path(__file__).with_name("web_mix.py")))
    return Workload("web mix", [step("4s")], [step(args.turn) for _ in range(args.turns)], client)


def send(args: argparse.Namespace, hosts: list[Host], cache: Cache, workload: Workload, step: Step) -> list[Any]:
    """Returns the report of each client."""
    command = [*(workload.client or (args.program, "bench", "--json", "--connections", "1")), "--target", cache.address]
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
    return PAUSE_PER_CLIENT_MS * count if args.think_ms is None else int(args.think_ms)


def measure(args: argparse.Namespace, hosts: list[Host], cache: Cache, workload: Workload, step: Step) -> Figures:
    if pause := think_ms(args, len(hosts)):
        step = [[*options, "--think-time", f"{pause}ms"] for options in step]
    local_before, cpu_before, machine = cache.metric("local_reads"), cache.cpu_s(), Machine()
    reports = send(args, hosts, cache, workload, step)
    cpu_s, busy_percent = cache.cpu_s() - cpu_before, machine.busy_percent()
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
        local_reads_percent=100 * (cache.metric("local_reads") - local_before) / max(reads, 1),
        machine_busy_percent=busy_percent,
        sessions_barred=cache.metric("lease_sessions_barred"),
    )


def compare(args: argparse.Namespace, hosts: list[Host], caches: list[Cache], workload: Workload) -> None:
    """Prints the rows of one workload."""
    for cache in caches:
        for step in workload.warm_up:
            send(args, hosts, cache, workload, step)
    turns = [[measure(args, hosts, cache, workload, step) for cache in caches] for step in workload.turns]
    medians = [
        {column: median(getattr(figures, column) for figures in own) for column in COLUMNS}
        for own in zip(*turns, strict=True)
    ]
    ratios = [median(turn[own].read_p50_us / turn[1].read_p50_us for turn in turns) for own in range(len(caches))]
    layout = f"{len(hosts)} {'members' if hosts == caches[0].sidecars else 'proxies'}"
    for cache, figures, relative in zip(caches, medians, ratios, strict=True):
        print_row([workload.name, cache.name, *(f"{value:,.0f}" for value in figures.values()), f"{relative:.2f}"])
        record(layout=layout, load=workload.name, cache=cache.name, **figures)


def run(args: argparse.Namespace, members: int, proxies: int) -> None:
    count = proxies or members
    with contextlib.ExitStack() as stack:
        directory = Path(stack.enter_context(tempfile.TemporaryDirectory()))
        workloads = [zipf(args, count, percent) for percent in args.reads]
        workloads += [trace(args, count, args.trace, directory)] if args.trace else []
        workloads += [web(args, count)] if args.web else []
        remote, *nodes = stack.enter_context(network(members + proxies + 1, args.round_trip_ms / 1000))
        hosts = nodes[-count:]
        round_trip_ms = 1000 * measure_round_trip(hosts[0], remote)
        print(f"\n{members} members, {proxies} proxies", end=", ")
        print(f"think time {think_ms(args, count)} ms, measured round trip {round_trip_ms:.3f} ms\n")
        caches = [stack.enter_context(sidecars(args, nodes, members, directory))]
        caches += [stack.enter_context(valkey(args, [remote], directory))]
        headings = ["workload", "cache", *(column.replace("_", " ") for column in COLUMNS), "read p50 : Valkey's"]
        print_row(headings)
        print_row(["---"] * len(headings))
        for workload in workloads:
            compare(args, hosts, caches, workload)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--program", type=program, default="target/release/quorate")
    parser.add_argument("--valkey", type=program, default="valkey-server")
    parser.add_argument("--trace", type=Path, help="one key per line; may be compressed with zstd")
    parser.add_argument("--nodes", type=int, nargs="*", choices=range(3, 31), default=[3, 10], metavar="N")
    parser.add_argument("--proxies", type=int, nargs="*", choices=range(3, 31), default=[20], metavar="N", help="of 3 members")
    parser.add_argument("--zones", type=int, nargs="*", choices=range(1, 9), default=[2], metavar="N", help="proxies per zone")
    parser.add_argument("--zone-requests", type=int, default=1_500, help="in one turn with zones")
    parser.add_argument("--web", action=argparse.BooleanOptionalAction, default=True, help="run the web mix")
    parser.add_argument("--reads", type=int, nargs="*", choices=range(1, 101), default=[95, 50], metavar="PERCENT")
    parser.add_argument("--keys", type=int, default=10_000, help="of the Zipf workloads")
    parser.add_argument("--think-ms", type=int, help="each client's pause between requests; default: by the number of hosts")
    parser.add_argument("--round-trip-ms", type=float, default=1)
    parser.add_argument("--turns", type=int, default=3)
    parser.add_argument("--turn", default="5s", help="the duration of a turn, except of a trace")
    parser.add_argument("--set", action="append", default=[], metavar="KEY=VALUE", help="a line of TOML for all nodes")
    args = parser.parse_args()
    if os.geteuid() != 0:
        parser.error("only root can create network namespaces")
    for count in args.nodes:
        run(args, count, 0)
    for count in args.proxies:
        run(args, 3, count)
    for count in args.zones:
        zones.run(args, count)


if __name__ == "__main__":
    main()
