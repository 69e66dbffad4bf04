"""Goodput and p99 against the offered load, for a ring and for Valkey.

Needs Linux and redis-py. For each size and command, growing numbers of clients first find the peak. Then many clients offer
multiples of it, each with one request at a time, while a bystander sends `INCR`s of other keys. The best number of clients
runs again at the end, because a cache may have become faster. Shares are of the highest rate in any of these runs.
"""

import argparse
import contextlib
import threading
import time
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path

import long_writes
import redis
from chart import Row, bar_chart
from launcher import launched
from long_writes import Traffic
from nodes import Load, cluster
from results import record
from speed import Server

# The size of the values, and how many clients overload a server with them.
CLIENTS = {100: 3_000, 16_000: 3_000, 100_000: 600, 1_000_000: 100}
PEAK_CLIENTS = (8, 30, 100, 400)
# On a shared machine, the core of the clients may be slow for the whole of one turn.
PEAK_TURNS = 3
DATA_BYTES = 50_000_000
# With such values, `quorate bench` cannot write as fast as Valkey reads.
LONG_VALUE_BYTES = 1_000_000


@dataclass(frozen=True)
class Bystander:
    p99_ms: float
    failed: int


@dataclass(frozen=True)
class Served:
    goodput: float
    seconds: float
    p99_ms: float
    errors: dict[str, int]


@dataclass(frozen=True)
class Point:
    goodput: float
    # The processors that the servers have used.
    cores: float
    p99_ms: float
    errors: dict[str, int]
    bystander: Bystander


def p99_ms(latencies_s: list[float]) -> float:
    return 1000 * sorted(latencies_s)[len(latencies_s) * 99 // 100]


@contextlib.contextmanager
def bystander(address: str, report: list[Bystander]) -> Iterator[None]:
    """Sends an `INCR` every 10 ms during the block, and then adds a summary to `report`."""
    client, is_over = redis.from_url(f"redis://{address}", socket_timeout=60), threading.Event()
    times: list[float] = []
    failures: list[redis.RedisError] = []

    def run() -> None:
        while not is_over.wait(0.01):
            begun = time.monotonic()
            try:
                client.incr(f"bystander:{len(times)}")
            except redis.RedisError as error:
                failures.append(error)
            times.append(time.monotonic() - begun)

    client.ping()
    thread = threading.Thread(target=run)
    thread.start()
    try:
        yield
    finally:
        is_over.set()
        thread.join()
    report.append(Bystander(p99_ms(times), len(failures)))


def bench(args: argparse.Namespace, server: Server, command: str, traffic: Traffic) -> Served:
    options = f"--value-size {traffic.value_bytes} --keys {traffic.keys} --ratio {'1:0' if command == 'GET' else '0:1'}"
    options += f" --connections {traffic.clients} --duration {traffic.seconds}s --no-populate --warmup 0s"
    options += f" --rate {traffic.rate}" if traffic.rate else ""
    result = Load(args.program, server.addresses, options).result()
    return Served(result["goodput"], result["elapsed_s"], result["p99_ms"], result["errors"])


def write_long_values(server: Server, traffic: Traffic) -> Served:
    outcome = long_writes.send(traffic, server.addresses)
    return Served(len(outcome.latencies_s) / outcome.seconds, outcome.seconds, p99_ms(outcome.latencies_s), dict(outcome.errors))


def measure(args: argparse.Namespace, server: Server, command: str, traffic: Traffic) -> Point:
    report: list[Bystander] = []
    are_long_writes = command == "SET" and traffic.value_bytes >= LONG_VALUE_BYTES
    with bystander(server.addresses[0], report):
        before = server.processor_seconds()
        served = write_long_values(server, traffic) if are_long_writes else bench(args, server, command, traffic)
        cores = (server.processor_seconds() - before) / served.seconds
    return Point(served.goodput, cores, served.p99_ms, served.errors, report[0])


def series(args: argparse.Namespace, server: Server, size: int, command: str) -> list[Point]:
    """The peak, and then each multiple of it."""
    keys = min(100_000, DATA_BYTES // size)
    Load(args.program, server.addresses, f"--value-size {size} --keys {keys} --populate --connections 8 --requests 1000 --ratio 1:0").result()

    def at_full_speed(clients: int) -> Point:
        return measure(args, server, command, Traffic(size, keys, clients, seconds=2, rate=None))

    tries = [(clients, at_full_speed(clients)) for clients in PEAK_CLIENTS * PEAK_TURNS if clients <= CLIENTS[size]]
    best, fastest = max(tries, key=lambda tried: tried[1].goodput)
    crowds = (Traffic(size, keys, CLIENTS[size], args.seconds, rate=round(factor * fastest.goodput)) for factor in args.factors)
    points = [measure(args, server, command, crowd) for crowd in crowds]
    peak = max(fastest, at_full_speed(best), *points, key=lambda point: point.goodput)
    print(f"{server.name} {command} {size} B: peak {peak.goodput:,.0f}/s on {peak.cores:.2f} cores", flush=True)
    request = f"`{command}`, {size // 1000:,} kB" if size >= 1000 else f"`{command}`, {size} B"
    for factor, point in zip(args.factors, points, strict=True):
        share, other = point.goodput / peak.goodput, point.bystander
        print(f"  x{factor:g}: {share:.2f}, p99 {point.p99_ms:.0f} ms", point.errors or "", end=" ")
        print(f"bystander p99 {other.p99_ms:.0f} ms, {other.failed} failed")
        figures = {"peak": peak.goodput, "cores": peak.cores, "share": share, "p99_ms": other.p99_ms}
        record(system=server.name, request=request, failed=sum(point.errors.values()) + other.failed, **figures)
    return [peak, *points]


@contextlib.contextmanager
def valkey(args: argparse.Namespace) -> Iterator[Server]:
    port = args.port + 50
    with launched(args.valkey, port) as pid:
        yield Server("Valkey", [f"127.0.0.1:{port}"], [pid])


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("program")
    parser.add_argument("--valkey", help="a valkey-server to compare with")
    parser.add_argument("--proxies", type=int, default=0, help="send the load through so many proxies")
    parser.add_argument("--sizes", type=int, nargs="+", choices=CLIENTS, default=list(CLIENTS))
    parser.add_argument("--commands", nargs="+", choices=["SET", "GET"], default=["SET", "GET"])
    parser.add_argument("--factors", type=float, nargs="+", default=[0.5, 2, 10])
    parser.add_argument("--seconds", type=int, default=10)
    parser.add_argument("--chart", type=Path, help="write an SVG file")
    parser.add_argument("--port", type=int, default=17379)
    args = parser.parse_args(namespace=argparse.Namespace(cgroup=None))
    rows = []
    with contextlib.ExitStack() as stack:
        ring = stack.enter_context(cluster(args, 3, 1024, proxies=args.proxies))
        pids = [node["pid"] for node in ring.nodes]
        servers = [Server("proxies" if args.proxies else "members", ring.addresses[3:] or ring.addresses, pids)]
        if args.valkey:
            servers.append(stack.enter_context(valkey(args)))
        for size in args.sizes:
            for command in args.commands:
                both = [series(args, server, size, command) for server in servers]
                for place, factor in enumerate(args.factors, 1):
                    shares = [100 * points[place].goodput / points[0].goodput for points in both]
                    panels = [[points[place].goodput for points in both], shares, [points[place].p99_ms for points in both]]
                    rows.append(Row(f"{command} of {size:,} bytes", f"{factor:g} x its peak offered", panels))
    if args.chart:
        note = "p99 counts from the time at which a request was due"
        panels_named = ["requests per second", "% of the peak", "p99, ms"]
        args.chart.write_text(bar_chart("Overload", note, [server.name for server in servers], panels_named, rows))


if __name__ == "__main__":
    main()
