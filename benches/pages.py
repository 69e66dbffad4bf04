"""Replays what real applications asked of their cache, and measures how long each of their pages waits for it.

Needs Linux, root, `ip` and valkey-server. pages/README.md describes the traces. Two application hosts take the pages in
turn. A page opens a connection and makes its round trips one after the other. Its wait is the sum of the waits for
replies, without the time to connect. An error reply ends the run.

Each trace and pace starts with empty caches, which the first third of the pages warm up without long pauses.
At the slow paces, the layouts take each page in turn, and so share the pauses. The busy pace leaves no time for that:
there, one layout follows the other.
"""

import argparse
import contextlib
import gzip
import json
import math
import os
import socket
import tempfile
import time
from collections.abc import Iterator
from dataclasses import dataclass, field, replace
from itertools import islice, product
from pathlib import Path
from statistics import mean, median

from caches import Cache, Machine, print_row, program, sidecars, valkey
from network import Host, network
from resp import Replies, encode
from results import record

TRACES, SUFFIX = Path(__file__).with_name("pages"), ".pages.jsonl.gz"
APPLICATION_HOSTS = 2
REPLY_WAIT_MAX_S, RECEIVE_BYTES = 10, 1 << 16
# It counts keys, and leaves out those that were read locally.
REMOTE_READS = "reads_total"
SCRIPT_LOAD = b"$6\r\nSCRIPT\r\n$4\r\nLOAD\r\n"


@dataclass(frozen=True)
class Pace:
    name: str
    # At least so long between two pages of one host.
    pause_s: float
    # The most that are measured, unless `--pages` is given.
    pages: int


@dataclass(frozen=True)
class Layout:
    name: str
    hosts: int
    # None for Valkey. The hosts after the members have proxies.
    members: int | None = None


@dataclass(frozen=True)
class Trip:
    request: bytes
    replies: int


Page = list[Trip]
BUSY = Pace("busy", 0.05, 1_000)
PACES = {"busy": BUSY, "quiet": Pace("quiet", 3, 100), "very-quiet": Pace("very quiet", 30, 20)}
REMOTE = Layout("remote Valkey", 1 + APPLICATION_HOSTS)
LAYOUTS = {
    "members-3": Layout("3 members", 3, 3),
    "members-10": Layout("10 members", 10, 10),
    "proxies-3": Layout("proxies of 3 members", 3 + APPLICATION_HOSTS, 3),
    "proxies-10": Layout("proxies of 10 members", 10 + APPLICATION_HOSTS, 10),
    "localhost": Layout("Valkey on localhost", 1),
}


@dataclass
class Site:
    """An application with a cache of its own."""

    trace: str
    layout: Layout
    name: str
    cache: Cache
    hosts: list[Host]
    pages: list[Page]
    served: int = 0
    waits_ms: list[float] = field(default_factory=list)
    remote_reads: float = 0
    machine_busy_percent: float = 0

    def load_scripts(self) -> None:
        """The trace loads a script once, but an application would load it on each node that lacks it."""
        loads = [trip for page in self.pages for trip in page if SCRIPT_LOAD in trip.request.upper()]
        for host in self.hosts:
            self.send(host, loads)

    def serve_page(self) -> float:
        """Returns the wait of the next page, in milliseconds."""
        wait_s = self.send(self.hosts[self.served % len(self.hosts)], self.pages[self.served])
        self.served += 1
        return 1000 * wait_s

    def send(self, host: Host, trips: list[Trip]) -> float:
        address, port = self.cache.address.split(":")
        with host.entered():
            connection = socket.socket()
        with connection:
            connection.settimeout(REPLY_WAIT_MAX_S)
            connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            try:
                connection.connect((address, int(port)))
                return sum(round_trip(connection, trip) for trip in trips)
            except OSError as error:
                raise SystemExit(f"{self.name}, page {self.served + 1} of {self.trace}: {error}") from None


def round_trip(connection: socket.socket, trip: Trip) -> float:
    """The seconds until the last byte of the replies has arrived."""
    replies = Replies()
    start = end = time.perf_counter()
    connection.sendall(trip.request)
    while replies.count < trip.replies:
        piece = connection.recv(RECEIVE_BYTES)
        end = time.perf_counter()
        if not piece:
            raise ConnectionError("the server closed the connection")
        replies.feed(piece)
    if replies.errors:
        raise ConnectionError(f"{replies.errors[0]}, in reply to {trip.request[:200]!r}")
    return end - start


def load(trace: str) -> list[Page]:
    def request(command: list[str | int]) -> bytes:
        return encode([b"v" * word if isinstance(word, int) else word.encode() for word in command])

    with gzip.open(TRACES / f"{trace}{SUFFIX}") as lines:
        return [[Trip(b"".join(map(request, trip)), len(trip)) for trip in json.loads(line)["trips"]] for line in lines]


@contextlib.contextmanager
def started(args: argparse.Namespace, traces: list[str]) -> Iterator[list[Site]]:
    """A site for each trace, layout and build."""
    builds = [("", args.program), *([(", other build", args.other)] if args.other else [])]
    layouts = [*(LAYOUTS[name] for name in args.layouts), REMOTE]
    variants = [(layout, *build) for layout in layouts for build in (builds if layout.members else builds[:1])]
    count = len(traces) * sum(layout.hosts for layout, _, _ in variants)
    with contextlib.ExitStack() as stack:
        free = iter(stack.enter_context(network(count, args.round_trip_ms / 1000)))
        sites = []
        for trace, (layout, suffix, build) in product(traces, variants):
            directory = Path(stack.enter_context(tempfile.TemporaryDirectory()))
            hosts = list(islice(free, layout.hosts))
            own = hosts[-APPLICATION_HOSTS:]
            if layout.members:
                of_build = argparse.Namespace(program=build, set=args.set)
                cache = replace(stack.enter_context(sidecars(of_build, hosts, layout.members, directory)), sidecars=own)
            else:
                cache = stack.enter_context(valkey(args, hosts[:1], directory))
            sites.append(Site(trace, layout, layout.name + suffix, cache, own, load(trace)))
        yield sites


def in_turns(sites: list[Site], ends: list[int], pause_s: float) -> Iterator[tuple[Site, float]]:
    """Serves the pages of each site up to its end, and yields their waits. The sites are spread evenly over the pause."""
    while due := [site for site, end in zip(sites, ends, strict=True) if site.served < end]:
        for site in due:
            time.sleep(pause_s / APPLICATION_HOSTS / len(due))
            yield site, site.serve_page()


def measure(sites: list[Site], pause_s: float, pages: int) -> None:
    for site in sites:
        site.load_scripts()
    for _ in in_turns(sites, [len(site.pages) // 3 for site in sites], BUSY.pause_s):
        pass
    # Metrics are not read between pages, because that would wake the nodes.
    before = [site.cache.metric(REMOTE_READS) for site in sites]
    time.sleep(pause_s)
    machine = Machine()
    for site, wait_ms in in_turns(sites, [min(site.served + pages, len(site.pages)) for site in sites], pause_s):
        site.waits_ms.append(wait_ms)
    busy_percent = machine.busy_percent()
    for site, earlier in zip(sites, before, strict=True):
        site.machine_busy_percent = busy_percent
        site.remote_reads = site.cache.metric(REMOTE_READS) - earlier


def show(sites: list[Site], pace: Pace) -> None:
    remote_ms = {site.trace: median(site.waits_ms) for site in sites if site.layout == REMOTE}
    for site in sites:
        waits = sorted(site.waits_ms)
        times = {"median_ms": median(waits), "mean_ms": mean(waits), "p95_ms": waits[math.ceil(0.95 * len(waits)) - 1]}
        ratio = median(waits) / remote_ms[site.trace]
        reads = f"{site.remote_reads / len(waits):.1f}" if site.layout.members else ""
        cells = [str(len(waits)), *(f"{time_ms:.1f}" for time_ms in times.values()), f"{ratio:.3f}", reads]
        print_row([site.trace, pace.name, site.name, *cells, f"{site.machine_busy_percent:.0f}%"])
        case = {"trace": site.trace, "pace": pace.name, "layout": site.name}
        record(**case, pages=len(waits), machine_busy_percent=site.machine_busy_percent, **times)


def main() -> None:
    traces = sorted(path.name.removesuffix(SUFFIX) for path in TRACES.glob(f"*{SUFFIX}"))
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--program", type=program, default="target/release/quorate")
    parser.add_argument("--other", type=program, help="another build, for the same layouts")
    parser.add_argument("--valkey", type=program, default="valkey-server")
    parser.add_argument("--traces", nargs="+", choices=traces, default=traces)
    parser.add_argument("--paces", nargs="+", choices=PACES, default=list(PACES), help="pauses of 50 ms, 3 s and 30 s")
    parser.add_argument("--layouts", nargs="*", choices=LAYOUTS, default=list(LAYOUTS), help="beside a remote Valkey")
    parser.add_argument("--pages", type=int, help="the most to measure; default: all if busy, 100 if quiet, 20 if very quiet")
    parser.add_argument("--together", action="store_true", help="the traces share the pauses too, so more nodes run at once")
    parser.add_argument("--round-trip-ms", type=float, default=1)
    parser.add_argument("--set", action="append", default=[], metavar="KEY=VALUE", help="a line of TOML for all nodes")
    args = parser.parse_args()
    if args.pages is not None and args.pages < 1:
        parser.error("--pages must be at least 1")
    if os.geteuid() != 0:
        parser.error("only root can create network namespaces")
    headings = ["trace", "pace", "layout", "pages", "median ms", "mean ms", "p95 ms", "median : remote", "remote reads a page", "busy"]
    print_row(headings)
    print_row(["---"] * len(headings))
    batches = [args.traces] if args.together else [[trace] for trace in args.traces]
    for batch, pace in product(batches, (PACES[name] for name in args.paces)):
        with started(args, batch) as sites:
            for group in [[site] for site in sites] if pace == BUSY else [sites]:
                measure(group, pace.pause_s, args.pages or pace.pages)
        show(sites, pace)


if __name__ == "__main__":
    main()
