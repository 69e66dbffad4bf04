"""The part of `sidecar.py` with three zones. Each has one member, the same number of proxies, and one client for each proxy.

The alternatives are a Valkey primary in the first zone, and that primary with a replica for the reads of each other zone.
Latencies are over all requests of all clients, and medians over the turns.
"""

import argparse
import contextlib
import itertools
import multiprocessing
import random
import subprocess
import tempfile
import time
from collections.abc import Callable
from dataclasses import dataclass
from functools import partial
from multiprocessing.connection import Connection as Pipe
from pathlib import Path
from statistics import median

import web_mix
from caches import (
    PAUSE_PER_CLIENT_MS,
    RESP_PORT,
    WAIT_MAX_S,
    Cache,
    Machine,
    print_row,
    sidecars,
    valkey,
)
from network import Host, measure_round_trip, network
from results import record
from zone_client import Connection, Event, ZoneClient, is_read, stale_reads

ZONES = "abc"
NEAR_S, FAR_S = 0.0002, 0.0012
VALUE = "x" * 100
# The requests before the first turn. They are not measured, and have no pauses.
WARM_UP = 30_000


@dataclass(frozen=True)
class Layout:
    name: str
    cache: Cache
    # By zone.
    reads_from: dict[str, str]


@dataclass(frozen=True)
class Load:
    name: str
    # The keys that exist at the beginning.
    keys: list[str]
    # Sends the next requests of a client. It gets a number that no other call gets.
    step: Callable[[ZoneClient, random.Random, int], None]


def zipf(count: int, reads_percent: int) -> Load:
    keys = [f"zipf{reads_percent}:{number}" for number in range(count)]
    weights = list(itertools.accumulate(rank**-0.99 for rank in range(1, count + 1)))

    def step(client: ZoneClient, rng: random.Random, _number: int) -> None:
        [key] = rng.choices(keys, cum_weights=weights)
        if 100 * rng.random() < reads_percent:
            client.request("get", f"GET {key}")
        else:
            client.request("set", f"SET {key} {VALUE}")

    return Load(f"Zipf {reads_percent}", keys, step)


def trace(path: Path, requests: int) -> Load:
    """A GET, and a SET after a miss, for so many requests at the end of a trace. The keys of the earlier ones exist already."""
    keys = subprocess.run(["zstd", "-dcf", path], stdout=subprocess.PIPE, text=True, check=True).stdout.split()
    warm = max(1, len(keys) - requests)

    def step(client: ZoneClient, _rng: random.Random, number: int) -> None:
        key = keys[warm + number % (len(keys) - warm)]
        if not client.request("get", f"GET {key}"):
            client.request("set", f"SET {key} {VALUE}")

    return Load(path.name.partition(".")[0], sorted(set(keys[:warm])), step)


def web() -> Load:
    weights = list(itertools.accumulate(1 / rank for rank in range(1, web_mix.PAGES + 1)))

    def step(client: ZoneClient, rng: random.Random, _number: int) -> None:
        client.view(rng.randrange(web_mix.USERS), rng.choices(range(web_mix.PAGES), cum_weights=weights, k=3), rng.random())

    return Load("web mix", [], step)


def turn(hosts: list[Host], layout: Layout, load: Load, numbers: range, pause_s: float) -> list[Event]:
    """The clients share the steps with these numbers."""

    def client_of(host: Host, own: range, pipe: Pipe) -> None:
        with host.entered():
            client = ZoneClient(layout.cache.address, layout.reads_from[host.zone], pause_s)
        rng = random.Random(own.start)
        # Otherwise all clients would send at the same moments.
        time.sleep(pause_s * rng.random())
        for number in own:
            load.step(client, rng, number)
        pipe.send(client.log)

    with contextlib.ExitStack() as stack:
        logs = []
        for place, host in enumerate(hosts):
            log, pipe = multiprocessing.Pipe(duplex=False)
            own = numbers[place :: len(hosts)]
            process = multiprocessing.get_context("fork").Process(target=client_of, args=(host, own, pipe))
            process.start()
            stack.callback(process.join)
            stack.callback(process.kill)
            pipe.close()
            logs.append(log)
        if not all(log.poll(WAIT_MAX_S) for log in logs):
            raise SystemExit(f"{layout.name}: a client hangs")
        return [event for log in logs for event in log.recv()]


def measure(everyone: list[Host], layout: Layout, run: Callable[[], list[Event]]) -> tuple[dict[str, float], list[Event]]:
    cache = layout.cache
    counted = [cache.metric("local_reads"), cache.metric("cross_zone_reads")]
    crossed = sum(host.bytes_to_other_zones.value for host in everyone)
    cpu_before, machine = cache.cpu_s(), Machine()
    log = run()
    busy_percent = machine.busy_percent()
    cpu_s = cache.cpu_s() - cpu_before
    crossed = sum(host.bytes_to_other_zones.value for host in everyone) - crossed
    reads, writes = (web_mix.summary([1e6 * (of.end - of.start) for of in log if is_read(of) == kind]) for kind in (True, False))
    if cache.sidecars:
        in_zone = 1 - (cache.metric("cross_zone_reads") - counted[1]) / reads["count"]
    else:
        in_zone = len(set(layout.reads_from.values())) / len(ZONES)
    figures = {
        "read p50 us": reads["p50_us"],
        "read p99 us": reads["p99_us"],
        "write p50 us": writes["p50_us"],
        "local reads percent": 100 * (cache.metric("local_reads") - counted[0]) / reads["count"],
        "reads within zone percent": 100 * in_zone,
        "bytes across zones per request": crossed / len(log),
        "cpu us per request": 1e6 * cpu_s / len(log),
        "machine busy percent": busy_percent,
    }
    return figures, log


def compare(args: argparse.Namespace, everyone: list[Host], layouts: list[Layout], load: Load) -> list[dict[str, str]]:
    hosts = layouts[0].cache.sidecars[len(ZONES) :]
    pause_s = (PAUSE_PER_CLIENT_MS * len(hosts) if args.think_ms is None else args.think_ms) / 1000
    # A view of the web mix has about six requests.
    warm_up, steps = (requests if load.keys else requests // 6 for requests in (WARM_UP, args.zone_requests))
    logs = []
    for layout in layouts:
        with hosts[0].entered():
            connection = Connection(layout.cache.address)
        for first in range(0, len(load.keys), 500):
            connection.exchange([f"SET {key} {VALUE}" for key in load.keys[first : first + 500]])
        logs.append(turn(hosts, layout, load, range(warm_up), 0))
    warm_ups = [(stale_reads(log), sum(map(is_read, log))) for log in logs]
    turns: list[list[dict[str, float]]] = [[] for _ in layouts]
    for number in range(args.turns):
        numbers = range(warm_up + number * steps, warm_up + (number + 1) * steps)
        for layout, own, log in zip(layouts, turns, logs, strict=True):
            figures, events = measure(everyone, layout, partial(turn, hosts, layout, load, numbers, pause_s))
            own.append(figures)
            log += events
    rows = []
    for layout, own, log, (stale_before, reads_before) in zip(layouts, turns, logs, warm_ups, strict=True):
        medians = {column: median(figures[column] for figures in own) for column in own[0]}
        stale, reads = stale_reads(log) - stale_before, sum(map(is_read, log)) - reads_before
        ratio = median(a["read p50 us"] / b["read p50 us"] for a, b in zip(own, turns[1], strict=True))
        record(load=load.name, cache=layout.name, stale=stale, machine_busy_percent=medians["machine busy percent"], **medians)
        rows.append(
            {
                "workload": load.name,
                "cache": layout.name,
                **{column: f"{figure:,.0f}" for column, figure in medians.items()},
                "stale reads": f"{stale:,} of {reads:,}",
                "read p50 : primary's": f"{ratio:.2f}",
            }
        )
    return rows


def run(args: argparse.Namespace, proxies: int) -> None:
    """Prints the table for so many proxies in each zone."""
    loads = [zipf(args.keys, percent) for percent in args.reads]
    loads += [trace(args.trace, WARM_UP + args.turns * args.zone_requests)] if args.trace else []
    loads += [web()] if args.web else []
    zones = [ZONES[0], *ZONES * (2 + proxies)]
    with contextlib.ExitStack() as stack:
        directory = Path(stack.enter_context(tempfile.TemporaryDirectory()))
        everyone = stack.enter_context(network(len(zones), FAR_S, zones, NEAR_S))
        alone, copies, nodes = everyone[:1], everyone[1:4], everyone[4:]
        near_ms, far_ms = (1000 * measure_round_trip(nodes[0], other) for other in copies[:2])
        print(f"\n3 zones, each with 1 member and {proxies} proxies; measured round trips {near_ms:.2f} and {far_ms:.2f} ms\n")
        ring = stack.enter_context(sidecars(args, nodes, len(ZONES), directory))
        primary, replicated = (stack.enter_context(valkey(args, hosts, directory)) for hosts in (alone, copies))
        layouts = [
            Layout("Quorate", ring, dict.fromkeys(ZONES, ring.address)),
            Layout("primary", primary, dict.fromkeys(ZONES, primary.address)),
            Layout("replicas", replicated, {host.zone: f"{host.address}:{RESP_PORT}" for host in copies}),
        ]
        for number, load in enumerate(loads):
            rows = compare(args, everyone, layouts, load)
            if number == 0:
                print_row(list(rows[0]))
                print_row(["---"] * len(rows[0]))
            for row in rows:
                print_row(list(row.values()))
