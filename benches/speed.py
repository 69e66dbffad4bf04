"""Measures Quorate beside Redis and Valkey. README.md says what each command shows.

Needs Linux and redis-py. Uses redis-server and valkey-server if they are there. All servers of a table take turns, and
each figure is the median of the turns, because the speed of a shared machine changes within seconds.
"""

import argparse
import contextlib
import dataclasses
import json
import os
import random
import shutil
import signal
import statistics
import subprocess
import time
from pathlib import Path

import redis
from launcher import launched
from nodes import Load, cluster
from results import record

INCR = "--write incr --ratio 0:1 --keys 1000000"
HOT_KEY = "--write incr --ratio 0:1 --keys 1"
SET_NX = "--write set-nx --ratio 0:1 --keys 1000000000"
SET, GET = "--ratio 0:1", "--ratio 1:0 --no-populate"
NO_LEASES = "keyspace_local=key:=off"
# So many that hardly any is read often enough for a lease.
COLD_KEYS = 300_000
SERVER_CORE, LOAD_CORE = ("taskset", "-c", "0"), ("taskset", "-c", "1")


@dataclasses.dataclass
class Server:
    """What a load is sent to: one process or several."""

    name: str
    addresses: list
    pids: list
    options: str = ""
    nodes: object = None

    def processor_seconds(self):
        threads = (thread for pid in self.pids for thread in Path(f"/proc/{pid}/task").iterdir())
        total = 0
        for thread in threads:
            # It may have ended.
            with contextlib.suppress(OSError):
                total += int((thread / "schedstat").read_text().split()[0])
        return total / 1e9

    def round_trips(self):
        """Of all updates so far."""
        return sum(sum(self.nodes.metric(f"update_{phase}_total")) for phase in ("prepares", "accepts"))

    def local_reads(self):
        return sum(self.nodes.metric("local_reads_total")) if self.nodes else 0

    def through_one_node(self):
        return dataclasses.replace(self, addresses=self.addresses[:1])

    def measure(self, args, options, wrapper=()):
        options += f" {self.options} --duration {args.turn} --warmup 0s --seed {random.getrandbits(32)}"
        local_before, before = self.local_reads(), self.processor_seconds()
        result = Load(args.program, self.addresses, options, wrapper).result()
        if result["failed"]:
            raise SystemExit(f"{self.name}: {result['failed']} failed: {result['errors']}")
        result["count"] = result["get"]["count"] + result["set"]["count"]
        seconds = self.processor_seconds() - before
        result["processor_us"] = seconds * 1e6 / result["count"]
        result["cores"] = seconds / result["elapsed_s"]
        result["local_share"] = (self.local_reads() - local_before) / max(result["get"]["count"], 1)
        return result


class Servers(contextlib.ExitStack):
    """Starts servers on ports of their own, and stops them at the end."""

    def __init__(self, args):
        super().__init__()
        self.args, self.ports = args, iter(range(0, 100, 10))

    def quorate(self, count, name="Quorate", settings=(), wrapper=()):
        """One for each program."""
        for number, program in enumerate([self.args.program, *self.args.other]):
            args = argparse.Namespace(**{**vars(self.args), "program": program})
            nodes = self.enter_context(cluster(args, count, 4096, next(self.ports), wrapper, [*settings, *args.set]))
            pids = [node["pid"] for node in nodes.nodes]
            yield Server(f"{name} ({program})" if number else name, nodes.addresses, pids, nodes=nodes)

    def peers(self, with_replica=False, wrapper=()):
        for name in ("Redis", "Valkey"):
            program = shutil.which(f"{name.lower()}-server")
            if not program or self.args.alone:
                continue
            port = self.args.port + next(self.ports)
            pids = [self.start(program, port, wrapper)]
            if not with_replica:
                yield Server(name, [f"127.0.0.1:{port}"], pids)
                continue
            pids.append(self.start(program, port + 1, wrapper, "--replicaof", "127.0.0.1", str(port)))
            wait_until(lambda port=port: redis.Redis(port=port + 1).info()["master_link_status"] == "up")
            yield Server(f"{name}, WAIT 1", [f"127.0.0.1:{port}"], pids, "--wait 1")

    def start(self, program, port, wrapper, *options):
        return self.enter_context(launched(program, port, *options, wrapper=wrapper))


def wait_until(condition):
    deadline = time.monotonic() + 30
    while time.monotonic() < deadline:
        with contextlib.suppress(redis.ConnectionError):
            if condition():
                return
        time.sleep(0.1)
    raise SystemExit("a server did not start")


def median(results, field):
    return statistics.median(result[field] for result in results)


def compare(args, title, servers, options, wrapper=()):
    """Prints a line for each server, and how many times as fast the first one is."""
    turns = [[server.measure(args, options, wrapper) for server in servers] for _ in range(args.turns)]
    print(title)
    for number, server in enumerate(servers):
        own = [turn[number] for turn in turns]
        line = f"  {server.name:28} {median(own, 'goodput'):9,.0f}/s, p99 {median(own, 'p99_ms'):5.1f} ms, "
        line += f"{median(own, 'processor_us'):5.1f} us of processor"
        if local_share := median(own, "local_share"):
            line += f", {local_share:.0%} local reads"
        ratio = statistics.median(turn[0]["goodput"] / turn[number]["goodput"] for turn in turns)
        figures = {field: median(own, field) for field in ("goodput", "cores", "local_share")}
        record(command=args.command, title=title, server=server.name, ratio=ratio, **figures)
        if number:
            cost = statistics.median(turn[0]["processor_us"] / turn[number]["processor_us"] for turn in turns)
            line += f"; the first has {ratio:.2f} x, for {cost:.2f} x the processor time"
        print(line, flush=True)


def populate(args, servers, keys=100_000):
    for server in servers:
        Load(args.program, server.addresses, f"--keys {keys} --requests 10000 --pipeline 64").result()


def overview(args):
    with Servers(args) as started:
        servers = [*started.quorate(3), *started.peers(), *started.peers(with_replica=True)]
        populate(args, servers)
        # Counters need keys of their own: the values of the others are no numbers.
        for name, options in [("half GET, half SET", "--no-populate"), ("INCR", f"{INCR} --key-size 17")]:
            for pipeline in args.pipeline or (1, 16):
                compare(args, f"{name}, pipeline {pipeline}", servers, f"{options} --pipeline {pipeline}")


def updates(args):
    with Servers(args) as started:
        servers = [*started.quorate(3), *started.peers(with_replica=True)]
        for name, options in [("INCR of a million keys", INCR), ("SET NX of new keys", SET_NX)]:
            for pipeline in args.pipeline or (1, 16):
                compare(args, f"{name}, pipeline {pipeline}", servers, f"{options} --pipeline {pipeline}")


def hot_key(args):
    with Servers(args) as started:
        servers = list(started.quorate(3))
        for pipeline in args.pipeline or (1, 16):
            options = f"{HOT_KEY} --pipeline {pipeline}"
            compare(args, f"INCR of one key through three nodes, pipeline {pipeline}", servers, options)
        loads = [
            Load(args.program, [address], f"{HOT_KEY} --connections 16 --duration 3s")
            for address in servers[0].addresses
        ]
        print("through each node:", ", ".join(f"{load.result()['goodput']:,.0f}/s" for load in loads))


def proposer_killed(args):
    for which in (signal.SIGKILL, signal.SIGSTOP):
        with Servers(args) as started:
            nodes = next(started.quorate(3)).nodes.nodes
            command = [args.program, "ring", "owners", "key:000000000000", "--json", "--socket", nodes[0]["socket"]]
            first_home = json.loads(subprocess.check_output(command))["homes"][0]
            proposer = next(node for node in nodes if node["id"] == first_home)
            others = [node["resp"] for node in nodes if node is not proposer]
            load = Load(args.program, others, f"{HOT_KEY} --duration 4s --warmup 0s")
            time.sleep(2)
            os.kill(proposer["pid"], which)
            print(f"INCR of one key through two nodes, {which.name} for its first home: {load}")
            if which == signal.SIGSTOP:
                os.kill(proposer["pid"], signal.SIGCONT)


def round_trips(args):
    with Servers(args) as started:
        server = next(started.quorate(3))
        one_node = server.through_one_node()
        for name, through, options in [
            ("one key, one client", one_node, f"{HOT_KEY} --connections 1"),
            ("a million keys", server, INCR),
        ]:
            before = server.round_trips()
            count = through.measure(args, options)["count"]
            print(f"{name}: {(server.round_trips() - before) / count:.2f} round trips per update")


def linearizable(args):
    with Servers(args) as started:
        levels = ["resp_level=linearizable"]
        servers = [*started.quorate(3, "linearizable", levels), *started.quorate(3, "quorum")]
        populate(args, servers)
        for pipeline in args.pipeline or (1, 16):
            compare(args, f"half GET, half SET, pipeline {pipeline}", servers, f"--no-populate --pipeline {pipeline}")


def read_until_local(args: argparse.Namespace, server: Server, options: str) -> None:
    """After heavy writes, members take a while to resume local reads. Gives up after 30 turns."""
    for _ in range(30):
        if server.measure(args, options)["local_share"] >= 0.99:
            return


def plain(args, servers, pipelines, wrapper=()):
    populate(args, servers, args.keys)
    for pipeline in args.pipeline or pipelines:
        for name, options in [("SET", SET), ("GET", GET)]:
            options += f" --keys {args.keys} --pipeline {pipeline}"
            for server in servers:
                if name == "GET" and len(server.addresses) > 1:
                    read_until_local(args, server, options)
            compare(args, f"{name}, pipeline {pipeline}", servers, options, wrapper)


def one_node(args):
    with Servers(args) as started:
        servers = [*started.quorate(1, wrapper=SERVER_CORE), *started.peers(wrapper=SERVER_CORE)]
        plain(args, servers, (1, 16, 64), LOAD_CORE)


def three_nodes(args):
    with Servers(args) as started:
        plain(args, [*started.quorate(3), *started.peers()], (1, 16))


def latency(args):
    with Servers(args) as started:
        servers = [*started.quorate(3), *started.quorate(1, "Quorate, one node"), *started.peers()]
        populate(args, servers)
        for server in servers:
            most = median([server.measure(args, "--no-populate") for _ in range(3)], "goodput")
            for percent in (30, 70):
                rate = round(most * percent / 100)
                reads = [server.measure(args, f"--no-populate --rate {rate}")["get"] for _ in range(args.turns)]
                shown = ", ".join(f"{median(reads, f'{of}_us') / 1000:.2f}" for of in ("p50", "p99", "p999"))
                print(f"{server.name:20} {percent} % ({rate:,}/s): p50, p99, p99.9 of GET {shown} ms", flush=True)


def write_ratios(args: argparse.Namespace) -> None:
    with Servers(args) as started:
        ring = next(started.quorate(3))
        kinds = {"SET": "--write set", "INCR": "--write incr --key-size 19"}
        servers = [dataclasses.replace(ring, name=name, options=options) for name, options in kinds.items()]
        for title, options in [("100,000 keys, pipeline 16", "--pipeline 16"), ("one key", "--keys 1")]:
            compare(args, f"{title}, through three nodes", servers, f"{SET} --connections 48 {options}")


def leased_reads(args):
    with Servers(args) as started:
        servers = [next(started.quorate(5)).through_one_node(), *started.peers()]
        populate(args, servers, 1000)
        options = f"{GET} --keys 1000 --connections 1"
        # Only a key that is read repeatedly gets a lease.
        servers[0].measure(args, f"{options} --pipeline 64")
        for pipeline in args.pipeline or (1, 16):
            compare(args, f"local GET, one client, pipeline {pipeline}", servers, f"{options} --pipeline {pipeline}")
        compare(args, "local GET, pipeline 16", servers, f"{GET} --keys 1000 --connections 50 --pipeline 16")


def unleased_reads(args):
    with Servers(args) as started:
        servers = [server.through_one_node() for server in started.quorate(3)]
        populate(args, servers, COLD_KEYS)
        for clients in (1, 4):
            options = f"{GET} --keys {COLD_KEYS} --connections {clients}"
            compare(args, f"GET of rarely read keys through one of three nodes, clients: {clients}", servers, options)


def lease_cost(args):
    with Servers(args) as started:
        servers = [next(started.quorate(3, "leases on")), next(started.quorate(3, "leases off", [NO_LEASES]))]
        populate(args, servers)
        for distribution in ("uniform", "zipf"):
            for pipeline in args.pipeline or (1, 16):
                options = f"--no-populate --distribution {distribution} --pipeline {pipeline}"
                compare(args, f"half GET, half SET, {distribution}, pipeline {pipeline}", servers, options)


def threads(args):
    with Servers(args) as started:
        rings = [started.quorate(3, "threads = 1", ["threads=1"]), started.quorate(3, "threads = 2", ["threads=2"])]
        servers = [next(ring).through_one_node() for ring in rings]
        populate(args, servers)
        for clients in (1, 4):
            title = f"half GET, half SET through one of three nodes, clients: {clients}"
            compare(args, title, servers, f"--no-populate --connections {clients}")


def main():
    commands = (overview, updates, hot_key, proposer_killed, round_trips, linearizable, one_node, three_nodes, latency)
    commands += (write_ratios, leased_reads, unleased_reads, lease_cost, threads)
    commands = {run.__name__.replace("_", "-"): run for run in commands}
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("commands", nargs="+", choices=commands)
    parser.add_argument("--program", default="target/release/quorate")
    parser.add_argument("--other", action="append", default=[], help="another build to compare with")
    parser.add_argument("--alone", action="store_true", help="without Redis and Valkey")
    parser.add_argument("--set", action="append", default=[], metavar="KEY=VALUE", help="a setting for all nodes")
    parser.add_argument("--pipeline", action="append", type=int, help="instead of the usual depths")
    parser.add_argument("--keys", type=int, default=100_000, help="of `one-node` and `three-nodes`")
    parser.add_argument("--turns", type=int, default=5)
    parser.add_argument("--turn", default="1s", help="the duration of each")
    parser.add_argument("--port", type=int, default=18379, help="the first RESP port")
    parser.set_defaults(cgroup=None)
    args = parser.parse_args()
    print(f"{len(os.sched_getaffinity(0))} cores")
    for command in args.commands:
        args.command = command
        commands[command](args)


if __name__ == "__main__":
    main()
