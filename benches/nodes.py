"""Clusters and loads, for `full.py` and `speed.py`."""

import contextlib
import json
import re
import subprocess
import tempfile
import urllib.request
from pathlib import Path

import redis

MIB = 1 << 20


def resident_mib(pid, field="VmRSS"):
    return int(re.search(field + r":\s+(\d+)", Path(f"/proc/{pid}/status").read_text())[1]) / 1024


class Load:
    """A run of `quorate bench`."""

    def __init__(self, program, addresses, options, wrapper=()):
        command = [*wrapper, program, "bench", "--json", "--target", ",".join(addresses), *options.split()]
        self.process = subprocess.Popen(command, stdout=subprocess.PIPE, stderr=subprocess.DEVNULL)

    def is_running(self):
        return self.process.poll() is None

    def result(self):
        result = json.loads(self.process.communicate()[0])["targets"][0]
        kinds = result["get"], result["set"]
        result["goodput"] = sum(kind["count"] for kind in kinds) / result["elapsed_s"]
        result["p99_ms"] = max(kind["p99_us"] for kind in kinds) / 1000
        return result

    def __str__(self):
        result = self.result()
        return (
            f"{result['goodput']:.0f}/s, p99 {result['p99_ms']:.1f} ms, "
            f"longest {result['longest_us'] / 1000:.1f} ms, {result['failed']} failed {result['errors'] or ''}"
        )


class Cluster:
    """The nodes of a `quorate dev`."""

    def __init__(self, program, nodes):
        self.program, self.nodes = program, nodes
        self.addresses = [node["resp"] for node in nodes]
        self.clients = [redis.from_url("redis://" + address) for address in self.addresses]

    def load(self, options, nodes=None):
        return Load(self.program, self.addresses[:nodes], options)

    def metric(self, name):
        """For each node, the sum of the rows that begin with this name."""

        def of(node):
            if "(stopped)" in Path(f"/proc/{node['pid']}/status").read_text():
                return 0
            with urllib.request.urlopen(f"http://{node['http']}/metrics") as page:
                rows = page.read().decode().splitlines()
            return round(sum(float(row.split()[-1]) for row in rows if re.match(f"quorate_{name}[ {{,}}]", row)))

        return [of(node) for node in self.nodes]

    def resident(self, field="VmRSS"):
        return [round(resident_mib(node["pid"], field)) for node in self.nodes]

    def repairs(self):
        sessions, differing = self.metric("entropy_sessions_total"), self.metric("entropy_partitions_differing")
        return f"repair sessions {sessions}, differing partitions {differing}"


@contextlib.contextmanager
def cluster(args, count, mib, port=0, wrapper=(), settings=(), proxies=0):
    with tempfile.TemporaryDirectory() as directory:
        options = f"dev --nodes {count} --dir {directory}/c --resp-port {args.port + port} --set max_memory={mib}MiB"
        options += f" --proxies {proxies}" if proxies else ""
        options += "".join(f" --set {setting}" for setting in settings)
        dev = subprocess.Popen([*wrapper, args.program, *options.split()], stdout=subprocess.PIPE, text=True)
        try:
            if "ready\n" not in dev.stdout:
                raise SystemExit("the cluster did not start")
            nodes = json.loads(Path(directory, "c", "cluster.json").read_text())["nodes"]
            for node in nodes if args.cgroup else []:
                limit_in_cgroup(args.cgroup / f"quorate-{args.port}-{node['id']}", node["pid"], mib * MIB * 11 // 10)
            yield Cluster(args.program, nodes)
        finally:
            dev.terminate()
            dev.wait()
            for group in args.cgroup.glob(f"quorate-{args.port}-*") if args.cgroup else []:
                group.rmdir()


def limit_in_cgroup(group, pid, limit):
    group.mkdir()
    name = "memory.max" if (group / "memory.max").exists() else "memory.limit_in_bytes"
    (group / name).write_text(str(limit))
    (group / "cgroup.procs").write_text(str(pid))
