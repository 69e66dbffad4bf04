"""Measures nodes that are at their memory limit. README.md says what each command shows.

Needs Linux and redis-py. `hit-ratio` also needs zstd, and uses redis-server, valkey-server and PyPI's libcachesim if
they are there. `hits` needs valgrind.
"""

import argparse
import contextlib
import importlib.util
import os
import random
import re
import shutil
import signal
import socket
import statistics
import subprocess
import tempfile
import time
from pathlib import Path

import redis
from launcher import launched
from nodes import MIB, Cluster, Load, cluster, resident_mib
from results import record

NEW_KEYS = "--ratio 0:1 --keys 1000000000 --warmup 0s"
# With so much more, a node with peers holds at least as many keys as one without.
PEERS_MIB = 8


def cache(args: argparse.Namespace, count: int, mib: int, port: int = 0) -> contextlib.AbstractContextManager[Cluster]:
    """A cluster in which all keys may be evicted."""
    return cluster(args, count, mib, port, settings=["eviction=s3-fifo"])


def bound(args):
    keys = int(args.times * 256 * MIB) // (16 + args.value_size)
    writes = f"--ratio 0:1 --keys {keys} --warmup 0s --value-size {args.value_size}"
    writes += f" --pipeline {16 if args.value_size < 1024 else 4}"
    with cache(args, 3, 256) as nodes:
        result = nodes.load(f"{writes} --duration {args.seconds}s").result()
        written = result["set"]["count"] * (16 + args.value_size)
        share = sum(nodes.metric("eviction_sent_bytes_total")) / written
        print(f"{written // MIB} MiB written, {result['goodput']:.0f}/s, longest {result['longest_us']} us")
        print(f"{result['failed']} failed {result['errors'] or ''}")
        print(f"peak {nodes.resident('VmHWM')} MiB of 256; messages about evictions {share:.2%} of what was written")
        time.sleep(10)
        print("10 s later:", nodes.repairs())
        load = nodes.load(f"{writes} --seed 2 --duration 15s")
        time.sleep(2)
        for client in nodes.clients:
            client.config_set("maxmemory", 128 * MIB)
        for second in range(1, 6):
            time.sleep(1)
            print(f"{second} s after the limit was halved: {nodes.resident()} MiB")
        print(f"meanwhile {load}; peak {nodes.resident('VmHWM')} MiB")


class Versions:
    """Keys whose values begin with a number that grows, and the newest number that was acknowledged for each."""

    def __init__(self, client, count):
        self.client, self.newest, self.failed = client, [0] * count, 0
        for first in range(0, count, 500):
            self.write(range(first, first + 500))

    def write(self, keys):
        pipeline = self.client.pipeline(transaction=False)
        for key in keys:
            pipeline.set(f"checked:{key}", f"{self.newest[key] + 1}:" + "v" * 100)
        for key, reply in zip(keys, pipeline.execute(raise_on_error=False), strict=True):
            self.newest[key] += reply is True
            self.failed += reply is not True

    def read(self, client):
        """The keys that are there, and those of them that are older than they were."""
        held, older = set(), set()
        for first in range(0, len(self.newest), 500):
            for key, value in enumerate(client.mget(f"checked:{key}" for key in range(first, first + 500)), first):
                if value:
                    held.add(key)
                    older |= {key} if int(value.split(b":")[0]) < self.newest[key] else set()
        return held, older


def lazy_clients(addresses):
    """A thousand that do not read their replies, and 200 subscribers that do not read their messages."""
    clients = []
    for number in range(1200):
        host, port = addresses[number % len(addresses)].split(":")
        clients.append(socket.socket())
        clients[-1].setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 4096)
        clients[-1].connect((host, int(port)))
        clients[-1].sendall(b"GET long\r\n" * 200 if number < 1000 else b"SUBSCRIBE news\r\n")
    return clients


def load_without_a_home(args, nodes, versions):
    client = nodes.clients[0]
    _lazy = lazy_clients(nodes.addresses[:2])
    short = nodes.load(f"{NEW_KEYS} --pipeline 16 --duration {args.seconds}s", 2)
    long = nodes.load(f"{NEW_KEYS} --key-size 20 --value-size {MIB} --connections 2 --duration {args.seconds}s", 2)
    cursor, repairs = 0, []
    while short.is_running():
        versions.write(random.sample(range(len(versions.newest)), 100))
        client.publish("news", "m" * 10_000)
        cursor, _keys = client.scan(cursor, count=100)
        if not repairs or repairs[-1].poll() is not None and random.random() < 0.02:
            command = [args.program, "repair", "run", "--socket", nodes.nodes[0]["socket"]]
            repairs.append(subprocess.Popen(command, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL))
        time.sleep(0.2)
    print(f"100 B: {short}\n1 MiB: {long}\n{versions.failed} checked writes failed; {len(repairs)} repairs requested")


def cut(args):
    with cache(args, args.nodes, 256) as nodes:
        # The home that is stopped holds only these keys, so only they could come back from it.
        versions = Versions(nodes.clients[0], 200_000)
        nodes.clients[0].set("long", "v" * 100_000)
        time.sleep(1)
        os.kill(nodes.nodes[2]["pid"], signal.SIGSTOP)
        try:
            load_without_a_home(args, nodes, versions)
            print(f"hints: {[size // MIB for size in nodes.metric('hint_bytes')]} MiB")
            before, older = versions.read(nodes.clients[0])
            print(f"before healing: {len(before)} keys, {len(older)} older; peak {nodes.resident('VmHWM')} MiB of 256")
        finally:
            os.kill(nodes.nodes[2]["pid"], signal.SIGCONT)
        for seconds in (2, 30, 60, 90):
            time.sleep(seconds)
            for node in (2, 0):
                held, older = versions.read(nodes.clients[node])
                back = held - before
                print(f"{seconds} s later, node {node}: {len(held)} keys, {len(older)} older, {len(back)} back")
            print(nodes.repairs())
        print(f"peak {nodes.resident('VmHWM')} MiB of 256")


def replay(load, sample):
    """The hit ratio of a load, and the means of what `sample` returns whenever the server is full."""
    samples = []
    while load.is_running():
        time.sleep(0.25)
        samples.append(sample())
    keys, mib = (statistics.mean(column) for column in zip(*filter(None, samples), strict=True))
    result = load.result()
    assert result["failed"] == 0
    return result["hit_ratio"], round(keys), mib


def replay_on_nodes(args, options, count, mib):
    with cache(args, count, mib) as nodes:

        def sample():
            is_full = nodes.metric("evictions_total")[0] > 0
            return is_full and (nodes.metric("store_keys")[0], resident_mib(nodes.nodes[0]["pid"]))

        return replay(nodes.load(options), sample)


def replay_on_peer(args, options, server, policy, mib):
    with launched(server, args.port, "--maxmemory-policy", policy, "--maxmemory", f"{int(mib) - 20}mb") as pid:
        client = redis.Redis(port=args.port)

        def sample():
            # Its limit is not one of the resident size, so it is raised until that is reached.
            info, resident = client.info(), resident_mib(pid)
            if resident < mib:
                limit = info["used_memory"] + int((mib - resident) * MIB * 0.9)
                client.config_set("maxmemory", max(limit, info["maxmemory"]))
            return info["evicted_keys"] > 0 and (client.dbsize(), resident)

        sample()
        return replay(Load(args.program, [f"127.0.0.1:{args.port}"], options), sample)


def simulated(path, keys):
    if not importlib.util.find_spec("libcachesim"):
        return ""
    import libcachesim

    reader = libcachesim.ReaderInitParam()
    reader.ignore_obj_size = reader.obj_id_is_num = reader.obj_id_is_num_set = True
    trace = libcachesim.TraceReader(path, libcachesim.TraceType.PLAIN_TXT_TRACE, reader)
    return f"; S3FIFO with so many: {1 - libcachesim.S3FIFO(cache_size=keys).process_trace(trace)[0]:.4f}"


def hit_ratio(args):
    lines = subprocess.run(["zstd", "-dcf", args.trace], capture_output=True, check=True).stdout.split()
    numbers = {}
    with tempfile.NamedTemporaryFile("w") as trace:
        # The least node has room for 90,000 keys, so copies of the trace with keys of their own are interleaved.
        for line in lines[: args.requests]:
            first = 10**8 + numbers.setdefault(line, len(numbers)) * args.copies
            trace.writelines(f"{key}\n" for key in range(first, first + args.copies))
        trace.flush()
        options = f"--trace {trace.name} --value-size 256 --connections 9 --pipeline 64"

        def show(name, ratio, keys, mib):
            room = f"{keys} keys ({keys / len(numbers) / args.copies:.1%}), {mib:.1f} MiB resident"
            print(f"{name}: {ratio:.4f} with {room}{simulated(trace.name, keys) if 'node' in name else ''}")

        if args.other:
            for mib in args.three or [args.mib + PEERS_MIB]:
                for program in (args.program, args.other):
                    of_program = argparse.Namespace(**{**vars(args), "program": program})
                    show(f"{program}, three nodes of {mib} MiB", *replay_on_nodes(of_program, options, 3, mib))
            return
        one = replay_on_nodes(args, options, 1, args.mib)
        show(f"one node of {args.mib} MiB", *one)
        for mib in args.three if args.three is not None else [args.mib + PEERS_MIB]:
            show(f"three nodes of {mib} MiB", *replay_on_nodes(args, options, 3, mib))
        for server, policy in [("redis", "lru"), ("redis", "lfu"), ("valkey", "lru"), ("valkey", "lfu")]:
            if shutil.which(f"{server}-server"):
                peer = replay_on_peer(args, options, f"{server}-server", f"allkeys-{policy}", one[2])
                show(f"{server} {policy}", *peer)


def speed(args):
    with cache(args, 3, 4096) as roomy, cache(args, 3, 128, port=10) as full:
        while not any(full.metric("evictions_total")):
            for nodes in (roomy, full):
                nodes.load(f"{NEW_KEYS} --pipeline 16 --seed {random.getrandbits(32)} --duration 4s").result()
        for pipeline in (1, 16):
            options = f"{NEW_KEYS} --pipeline {pipeline} --duration 1s --seed"
            seeds = [random.getrandbits(32) for _ in range(21)]
            rounds = [[nodes.load(f"{options} {seed}").result() for nodes in (roomy, full)] for seed in seeds]
            goodput, p99 = (statistics.median(b[of] / a[of] for a, b in rounds) for of in ("goodput", "p99_ms"))
            print(f"pipeline {pipeline}: full against room {goodput:.2f} x, p99 {p99:.2f} x")


def hits(args):
    for program in [args.program, *args.others]:
        with tempfile.TemporaryDirectory() as directory:
            callgrind = f"valgrind -q --tool=callgrind --trace-children=yes --callgrind-out-file={directory}/%p"
            of_program = argparse.Namespace(**{**vars(args), "program": program})
            with cluster(of_program, 1, 256, wrapper=callgrind.split()) as node:
                pid, reads = str(node.nodes[0]["pid"]), "--ratio 1:0 --keys 100000 --connections 1 --warmup 0s"
                Load(args.program, node.addresses, f"{reads} --requests 20000 --pipeline 16").result()
                for dump, (pipeline, count) in enumerate([(1, 50_000), (16, 400_000)], 1):
                    subprocess.run(["callgrind_control", "--zero", pid], capture_output=True, check=True)
                    options = f"{reads} --no-populate --requests {count} --pipeline {pipeline}"
                    assert Load(args.program, node.addresses, options).result()["hit_ratio"] == 1
                    subprocess.run(["callgrind_control", "--dump", pid], capture_output=True, check=True)
                    profile = Path(directory, f"{pid}.{dump}").read_text()
                    total = int(re.search(r"\nsummary: (\d+)", profile)[1])
                    print(f"{program}, pipeline {pipeline}: {total // count} instructions per GET")


def stall(args):
    short = f"{NEW_KEYS} --pipeline 16 --connections 1"
    long = f"{NEW_KEYS} --key-size 20 --value-size {MIB} --connections 1"
    reads = "--ratio 1:0 --keys 100000 --no-populate --connections 1 --duration 2s --warmup 0s"
    for name, fill, writes in [
        ("long values evict short ones", f"{short} --requests 1800000", f"{long} --rate 40"),
        ("short values evict long ones", f"{long} --requests 260", f"{short} --rate 25000"),
    ]:
        for mib in (4096, 256):
            with cache(args, 1, mib) as node:
                node.load(fill).result()
                writer = node.load(f"{writes} --seed 2 --duration 2s")
                print(f"{name if mib == 256 else 'with room'}: reads {node.load(reads)}; writes {writer}")


def records(args):
    for count in (1_000_000, 10_000_000):
        with cache(args, 1, 4096) as node:
            before = resident_mib(node.nodes[0]["pid"])
            node.load(f"{NEW_KEYS} --pipeline 64 --connections 4 --requests {count}").result()
            time.sleep(10)
            growth, keys = (resident_mib(node.nodes[0]["pid"]) - before) * MIB, node.metric("store_keys")[0]
            print(f"{keys} records: {growth / keys - 16 - 100:.1f} bytes each beyond key and value")
            record(keys=keys, bytes=growth / keys - 16 - 100)


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--program", default="target/release/quorate")
    parser.add_argument("--port", type=int, default=18379, help="the first RESP port")
    parser.add_argument("--seconds", type=int, default=600, help="of the load of `bound` and `cut`")
    parser.add_argument("--cgroup", type=Path, help="limit each node to 110 %% in a control group below this one")
    commands = parser.add_subparsers(required=True)
    parsers = {}
    for run in (bound, cut, hit_ratio, speed, hits, stall, records):
        parsers[run] = commands.add_parser(run.__name__.replace("_", "-"))
        parsers[run].set_defaults(run=run)
    parsers[bound].add_argument("--value-size", type=int, default=100)
    parsers[bound].add_argument("--times", type=float, default=3, help="all keys together have so many times the limit")
    parsers[cut].add_argument("--nodes", type=int, default=3, help="with more than 3, stand-ins store hints")
    parsers[hit_ratio].add_argument("trace", help="one key per line; may be compressed with zstd")
    parsers[hit_ratio].add_argument("--copies", type=int, default=1)
    parsers[hit_ratio].add_argument("--requests", type=int, help="use only the first so many of the trace")
    parsers[hit_ratio].add_argument("--mib", type=int, default=64, help="max_memory of the single node")
    parsers[hit_ratio].add_argument("--three", type=int, nargs="*", help="of the three nodes, for each run")
    parsers[hit_ratio].add_argument("--other", help="compare only with this build, on three nodes")
    parsers[hits].add_argument("others", nargs="*", help="other builds to compare with")
    args = parser.parse_args()
    args.run(args)


if __name__ == "__main__":
    main()
