"""Measures one job queue through one, two and six proxies of five members, beside Valkey and another program.

Needs Linux, and what `tests/clients/install` installs: redis-py, Valkey, Bull and BullMQ. The sides take turns, and each ratio
is the median of the ratios of the turns.
"""

import argparse
import shutil
from collections import defaultdict
from dataclasses import dataclass, field
from functools import partial
from statistics import median

from job_loads import QUEUES
from nodes import Cluster, cluster
from paired import in_turns, report
from results import record
from scripts import HERE, Systems
from speed import Server

MEMBERS = 5
PROCESSOR = "ms of processor time"
COUNTED = {"packets": "peer_packets_sent_total", "updates": "updates_applied_total"}


@dataclass
class Side:
    """A server, and what each job has cost it in each turn."""

    server: Server
    ring: Cluster | None = None
    costs: dict[str, list[float]] = field(default_factory=lambda: defaultdict(list))

    def counts(self) -> dict[str, float]:
        counted = {name: float(sum(self.ring.metric(row))) for name, row in COUNTED.items()} if self.ring else {}
        return counted | {PROCESSOR: 1000 * self.server.processor_seconds()}

    def jobs_per_second(self, args: argparse.Namespace, queue: str) -> float:
        before = self.counts()
        jobs, seconds = QUEUES[queue](args, self.server)
        for name, count in self.counts().items():
            self.costs[name].append((count - before[name]) / jobs)
        return jobs / seconds


def measure(args: argparse.Namespace, proxies: int) -> None:
    with Systems(args) as systems:
        sides: list[Side] = []
        for name, program in {"new": args.program, "old": args.old}.items():
            if program:
                own = argparse.Namespace(program=program, port=args.port, cgroup=None)
                ring = systems.enter_context(cluster(own, MEMBERS, 1024, 20 * len(sides) + 100, (), args.set, proxies))
                sides.append(Side(Server(name, ring.addresses[-proxies:], [node["pid"] for node in ring.nodes]), ring))
        sides.append(Side(systems.valkey))
        for queue in args.queues:
            rates = in_turns(args, [partial(side.jobs_per_second, args, queue) for side in sides])
            for side, theirs in zip(sides[1:], rates[1:], strict=True):
                report(f"{queue}, {proxies} proxies, new : {side.server.name}", rates[0], theirs, "/s", "")
            for side, turns in zip(sides, rates, strict=True):
                processor_ms = side.costs[PROCESSOR]
                cores = median(rate * cost / 1000 for rate, cost in zip(turns, processor_ms, strict=True))
                figures = {"goodput": median(turns), "processor_ms": median(processor_ms), "cores": cores}
                record(queue=queue, proxies=proxies, server=side.server.name, **figures)
            for side in sides:
                costs = ", ".join(f"{median(turns):.1f} {name}" for name, turns in side.costs.items())
                print(f"  per job, {side.server.name}: {costs}", flush=True)
                side.costs.clear()


def main() -> None:
    valkey = shutil.which("valkey-server") or HERE.parent / "target/clients/valkey/bin/valkey-server"
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--queues", nargs="+", choices=QUEUES, default=list(QUEUES))
    parser.add_argument("--proxies", nargs="+", type=int, default=[1, 2, 6])
    parser.add_argument("--program", default="target/release/quorate")
    parser.add_argument("--old", help="another program to compare with")
    parser.add_argument("--valkey", default=valkey, help="a valkey-server")
    parser.add_argument("--set", action="append", default=[], metavar="KEY=VALUE", help="a setting for all nodes")
    parser.add_argument("--turns", type=int, default=3)
    parser.add_argument("--jobs", type=int, default=500, help="of a turn of Bull or BullMQ")
    parser.add_argument("--seconds", type=float, default=2, help="of a turn of the other queues")
    parser.add_argument("--port", type=int, default=18379, help="the first RESP port")
    parser.set_defaults(cgroup=None)
    args = parser.parse_args()
    for proxies in args.proxies:
        measure(args, proxies)


if __name__ == "__main__":
    main()
