"""Twenty redis-py clients without retries on a node whose process is replaced: PROGRAM [OTHER_PROGRAM].

It starts three nodes. With two programs, they take over in turns. QUORATE_TAKEOVER_ROUNDS is how often,
and QUORATE_TAKEOVER_PORT the first port. It fails if a connection is refused or a command fails.
"""

import json
import os
import subprocess
import sys
import tempfile
import threading
import time
import urllib.request
from pathlib import Path

import redis
from redis.backoff import NoBackoff
from redis.retry import Retry

ROUNDS = int(os.environ.get("QUORATE_TAKEOVER_ROUNDS", "3"))
PORT = os.environ.get("QUORATE_TAKEOVER_PORT", "17379")
CLIENTS = 20
PATIENCE_S = 60


class Client(threading.Thread):
    """Counts on a key of its own. Every fourth one connects for each command."""

    def __init__(self, number, address, stop):
        super().__init__(daemon=True)
        host, port = address.split(":")
        self.redis = redis.Redis(host, int(port), socket_timeout=PATIENCE_S, retry=Retry(NoBackoff(), 0))
        self.number, self.stop = number, stop
        self.commands, self.longest_s = 0, 0.0
        self.refused, self.failed = [], []

    def run(self):
        count = 0
        while not self.stop.wait(0.002):
            begun = time.monotonic()
            try:
                before, count = count, self.redis.incr(f"count:{self.number}")
                if before is not None and count != before + 1:
                    self.failed.append(f"{count} follows {before}")
            except (redis.RedisError, OSError) as error:
                is_refused = isinstance(error.__context__, ConnectionRefusedError)
                (self.refused if is_refused else self.failed).append(repr(error))
                count = None
            self.longest_s = max(self.longest_s, time.monotonic() - begun)
            self.commands += 1
            if self.number % 4 == 0:
                self.redis.connection_pool.disconnect()


def wait_until(what, is_true):
    deadline = time.monotonic() + PATIENCE_S
    while not is_true():
        if time.monotonic() > deadline:
            sys.exit(f"not in time: {what}")
        time.sleep(0.02)


def has_ended(pid):
    try:
        return ") Z " in Path(f"/proc/{pid}/stat").read_text()
    except OSError:
        return True


def is_ready(node):
    direct = urllib.request.build_opener(urllib.request.ProxyHandler({}))
    try:
        with direct.open(f"http://{node['http']}/readyz", timeout=PATIENCE_S):
            return True
    except OSError:
        return False


def go_on(clients):
    goals = [(client, client.commands + 20) for client in clients]
    wait_until("all clients go on", lambda: all(client.commands >= goal for client, goal in goals))


def take_over(program, node, processes):
    with Path(node["config"]).with_name("log").open("a") as log:
        processes.append(subprocess.Popen([program, "run", "--take-over", "--config", node["config"]], stderr=log))
    wait_until("the old process has ended", lambda: has_ended(node["pid"]))
    node["pid"] = processes[-1].pid
    wait_until("the new process is ready", lambda: is_ready(node))


def run(programs, directory, processes):
    command = [programs[0], "dev", "--nodes", "3", "--dir", directory, "--resp-port", PORT]
    processes.append(subprocess.Popen(command, stdout=subprocess.PIPE, text=True))
    if "ready\n" not in processes[0].stdout:
        sys.exit("the cluster did not start")
    nodes = json.loads((directory / "cluster.json").read_text())["nodes"]
    wait_until("all nodes are ready", lambda: all(map(is_ready, nodes)))
    stop = threading.Event()
    clients = [Client(number, nodes[0]["resp"], stop) for number in range(CLIENTS)]
    for client in clients:
        client.start()
    go_on(clients)
    for number in range(1, ROUNDS + 1):
        take_over(programs[number % len(programs)], nodes[0], processes)
        go_on(clients)
    stop.set()
    for client in clients:
        client.join()
    return clients


def main():
    if len(sys.argv) not in (2, 3):
        sys.exit(__doc__)
    processes = []
    with tempfile.TemporaryDirectory() as directory:
        try:
            clients = run(sys.argv[1:], Path(directory) / "c", processes)
        finally:
            for process in reversed(processes):
                process.terminate()
                process.wait()
    refused = [error for client in clients for error in client.refused]
    failed = [error for client in clients for error in client.failed]
    print(
        f"{ROUNDS} take-overs, {sum(client.commands for client in clients)} commands: "
        f"{len(refused)} refused connections, {len(failed)} failed commands, "
        f"longest {max(client.longest_s for client in clients) * 1000:.0f} ms"
    )
    for error in sorted(set(refused + failed))[:10]:
        print(error)
    sys.exit(1 if refused or failed else 0)


if __name__ == "__main__":
    main()
