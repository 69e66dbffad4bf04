"""Replaces 30 application pods with the chart's settings, under checked load. Usage, as root: rollout.py PROGRAM

The first rollout must change no epoch and invalidate no key. During the second a member joins, and must copy its data once.
No request may fail, and every subscriber must get each message once and in order. The pods run as in pods.py.
"""

import ctypes
import json
import secrets
import socket
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from pathlib import Path
from typing import Any

from common import Object, eventually, of_kind, render
from pods import Cluster, Pod, isolate

PROXIES, SURGE, KEYS, VALUE_BYTES = 30, 8, 1000, 8000


def connect(pod: Pod, port: int) -> socket.socket:
    def inside() -> socket.socket:
        with Path("/run/netns", pod.network).open() as network:
            assert ctypes.CDLL(None).setns(network.fileno(), 0) == 0
        return socket.create_connection(("127.0.0.1" if port == 7379 else pod.address, port), timeout=30)

    with ThreadPoolExecutor(1) as thread:
        return thread.submit(inside).result()


def metric(pod: Pod, name: str) -> int:
    with connect(pod, 7579) as http:
        http.sendall(b"GET /metrics HTTP/1.0\r\n\r\n")
        return next(int(line.split()[1]) for line in http.makefile() if line.startswith(f"quorate_{name} "))


class Connection:
    """A RESP3 client that keeps what is pushed to it."""

    def __init__(self, pod: Pod) -> None:
        self.socket = connect(pod, 7379)
        self.stream = self.socket.makefile()
        self.pushed: list[list[Any]] = []
        self.ask("HELLO 3")

    def ask(self, command: str) -> Any:
        self.socket.sendall(f"{command}\r\n".encode())
        return self.read()

    def read(self) -> Any:
        while True:
            line = self.stream.readline().rstrip()
            assert line and line[0] != "-", line
            if line[0] not in "*%>":
                return self.stream.readline().rstrip() if line[0] == "$" else line[1:]
            items = [self.read() for _ in range(int(line[1:]) * (2 if line[0] == "%" else 1))]
            if line[0] != ">" or items[0] == "subscribe":
                return items
            self.pushed.append(items)


class Application:
    """Subscribes, tracks keys that never change, and keeps writing and publishing."""

    def __init__(self, pod: Pod, published: dict[str, float]) -> None:
        self.pod, self.published, self.must_end = pod, published, threading.Event()
        eventually(lambda: pod.handle(pod.container["startupProbe"]))
        self.listener = Connection(pod)
        self.listener.ask("SUBSCRIBE news")
        self.subscribed_at = time.monotonic()
        self.listener.ask("CLIENT TRACKING ON")
        for key in range(20):
            assert len(self.listener.ask(f"GET {key}")) == VALUE_BYTES
        self.work = ThreadPoolExecutor(1).submit(self.run)

    def run(self) -> None:
        client, name, count = Connection(self.pod), self.pod.name, 0
        while not self.must_end.wait(0.5):
            count += 1
            client.ask(f"SET {name} {count}")
            assert client.ask(f"INCR count:{name}") == client.ask(f"GET {name}") == str(count)
            begun = time.monotonic()
            client.ask(f"PUBLISH news {name}/{count:06}")
            self.published[f"{name}/{count:06}"] = begun
            self.listener.ask("PING")

    def end(self) -> None:
        self.must_end.set()
        self.work.result()
        due = {message for message, begun in self.published.copy().items() if begun > self.subscribed_at}
        time.sleep(0.5)
        self.listener.ask("PING")
        got = [push[2] for push in self.listener.pushed if push[0] == "message"]
        assert due and due <= set(got), (self.pod.name, len(due), due - set(got))
        assert sorted(got, key=lambda message: message.split("/")[0]) == sorted(set(got))

    def invalidated(self) -> list[Any]:
        return [push[1] for push in self.listener.pushed if push[0] == "invalidate"]


def roll_out(cluster: Cluster, workload: Object, old: list[Application]) -> list[Application]:
    def delete(application: Application) -> None:
        application.pod.handle(application.pod.container["lifecycle"]["preStop"])
        # The application drains after the hook.
        time.sleep(1)
        application.end()
        application.pod.process.terminate()
        assert application.pod.process.wait(30) == 0

    new: list[Application] = []
    with ThreadPoolExecutor(SURGE) as pool:
        for first in range(0, len(old), SURGE):
            some = old[first : first + SURGE]
            new += applications(cluster, [cluster.start(workload, 0) for _ in some], old[0].published)
            list(pool.map(delete, some))
    return new


def applications(cluster: Cluster, pods: list[Pod], published: dict[str, float]) -> list[Application]:
    started = []
    for pod in pods:
        started.append(Application(pod, published))
        cluster.cleanup.callback(started[-1].must_end.set)
    return started


def check(cluster: Cluster) -> None:
    [stateful], [deployment] = (of_kind(cluster.objects, kind) for kind in ("StatefulSet", "Deployment"))
    members = [cluster.start(stateful, ordinal) for ordinal in range(3)]
    for member in members:
        eventually(member.probe)
    pods = [cluster.start(deployment, 0) for _ in range(PROXIES)]
    eventually(pods[0].probe)
    writer = Connection(pods[0])
    for key in range(KEYS):
        writer.ask(f"SET {key} {secrets.token_hex(VALUE_BYTES // 2)}")
    epoch, first = metric(members[0], "ring_epoch"), applications(cluster, pods, {})

    begun = time.monotonic()
    second = roll_out(cluster, deployment, first)
    print(f"{PROXIES} proxies were replaced in {time.monotonic() - begun:.0f} s", flush=True)
    assert metric(members[0], "ring_epoch") == epoch
    assert not (invalidated := [keys for application in first + second for keys in application.invalidated()]), invalidated

    joining = cluster.start(stateful, 3)
    third = roll_out(cluster, deployment, second)
    joining.probe()
    assert metric(members[0], "ring_epoch") == epoch + 3
    copied, held = metric(joining, "transfer_bytes_total"), metric(joining, "store_bytes")
    assert 0 < copied < 1.05 * held, (copied, held)
    with ThreadPoolExecutor(PROXIES) as pool:
        list(pool.map(Application.end, third))
    assert len(json.loads(third[0].pod.quorate("ring", "status", "--json"))["nodes"]) == PROXIES + 4
    assert f"and {PROXIES} proxies" in members[0].quorate("ring", "status")
    print(f"a member has copied {copied} bytes and holds {held}; {len(first[0].published)} messages, none missed")


if __name__ == "__main__":
    isolate()
    with ExitStack() as cleanup:
        check(Cluster(render("certManager.enabled=true"), "10.244.0.", cleanup))
