"""The cache requests of a web application, as a client for `sidecar.py`. It reports like `quorate bench --json`.

Each page view counts towards its user's rate limit, reads the user's session, and reads a page and two fragments, which
it stores if they are missing. One view in ten changes the session, and one in a hundred deletes its page. Users are chosen
evenly and pages by Zipf's law. A pipeline counts as one request.
"""

import argparse
import itertools
import json
import random
import socket
import time

USERS, PAGES = 200, 1_000
PAGE = "x" * 1_000


class Client:
    """Uses a bare socket, because a library would take longer than a local read."""

    def __init__(self, args: argparse.Namespace) -> None:
        host, _, port = args.target.rpartition(":")
        self.server = socket.create_connection((host, int(port)), timeout=10)
        self.server.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        self.replies = self.server.makefile("rb")
        self.pause_s = float(args.think_time.removesuffix("ms")) / 1000
        self.times: dict[str, list[float]] = {"get": [], "set": []}
        self.errors: list[str] = []

    def request(self, kind: str, *commands: str) -> bool:
        """Returns whether the first command has found something."""
        request = "".join(f"{line}\r\n" for line in commands).encode()
        start = time.perf_counter()
        self.server.sendall(request)
        found = [self.read_reply() for _ in commands]
        self.times[kind].append(1e6 * (time.perf_counter() - start))
        if self.pause_s:
            time.sleep(self.pause_s)
        return found[0]

    def read_reply(self) -> bool:
        line = self.replies.readline()
        if not line or line.startswith(b"-"):
            self.errors.append(line.decode().partition(" ")[0] or "closed")
        length = int(line[1:]) if line.startswith((b"$", b"*")) else -1
        if line.startswith(b"*"):
            for _ in range(length):
                self.read_reply()
        elif length >= 0:
            self.replies.read(length + 2)
        return length > 0

    def view(self, user: int, pages: list[int], chance: float) -> None:
        self.request("set", f"INCR rate:{user}", f"EXPIRE rate:{user} 60")
        if not self.request("get", f"HGETALL session:{user}") or chance < 0.1:
            self.request("set", f"HSET session:{user} user {user} seen {time.time()}", f"EXPIRE session:{user} 1800")
        for page in pages:
            if not self.request("get", f"GET page:{page}"):
                self.request("set", f"SET page:{page} {PAGE} EX 300")
        if chance > 0.99:
            self.request("set", f"DEL page:{pages[0]}")


def summary(times: list[float]) -> dict[str, float]:
    ordered = sorted(times) or [0]
    return {"count": len(times), "p50_us": ordered[len(ordered) // 2], "p99_us": ordered[len(ordered) * 99 // 100]}


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--target", required=True, metavar="HOST:PORT")
    parser.add_argument("--duration", default="2s", help="in seconds")
    parser.add_argument("--think-time", default="0ms", help="in milliseconds")
    parser.add_argument("--seed", type=int, default=0)
    args = parser.parse_args()
    client, rng = Client(args), random.Random(args.seed)
    weights = list(itertools.accumulate(1 / rank for rank in range(1, PAGES + 1)))
    start = time.monotonic()
    while (elapsed_s := time.monotonic() - start) < float(args.duration.removesuffix("s")):
        client.view(rng.randrange(USERS), rng.choices(range(PAGES), cum_weights=weights, k=3), rng.random())
    report = {
        **{kind: summary(times) for kind, times in client.times.items()},
        "throughput": sum(map(len, client.times.values())) / elapsed_s,
        "failed": len(client.errors),
        "errors": sorted(set(client.errors)),
    }
    print(json.dumps({"targets": [report]}))


if __name__ == "__main__":
    main()
