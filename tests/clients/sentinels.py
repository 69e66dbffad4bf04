"""sentinels.py KIND HOST:PORT...: counts in Sentinel mode.

For each line of its input it prints the longest time without success since the last one, and the nodes that it has used.

redis-py runs for real. The other kinds imitate how a library that is not written in Python finds and changes its primary.
"""

import contextlib
import random
import select
import socket
import sys
import threading
import time

import redis
from redis.backoff import NoBackoff
from redis.retry import Retry

NAME = "mymaster"


class Plain:
    """A connection without the retries of a library."""

    def __init__(self, address, timeout=1):
        self.address = address
        self.socket = socket.create_connection(address, timeout)
        self.input = self.socket.makefile("r", newline="\r\n")

    def call(self, *words):
        self.socket.sendall(" ".join(map(str, words)).encode() + b"\r\n")
        return self.read()

    def read(self):
        line = self.input.readline().strip()
        if not line:
            raise ConnectionError("closed")
        if line[0] == "-":
            raise redis.ResponseError(line)
        if line[1:] == "-1":
            return None
        if line[0] == "*":
            return [self.read() for _ in range(int(line[1:]))]
        return self.input.read(int(line[1:]) + 2).strip() if line[0] == "$" else line[1:]

    def primary(self):
        address = self.call("SENTINEL", "get-master-addr-by-name", NAME)
        return address and (address[0], int(address[1]))

    def switches(self):
        """Subscribes, and yields each new primary."""
        self.call("SUBSCRIBE", "+switch-master")
        self.socket.settimeout(None)
        while True:
            name, *_, host, port = self.read()[2].split()
            if name == NAME:
                yield host, int(port)


def in_background(work, *args):
    threading.Thread(target=work, args=args, daemon=True).start()


class Imitation:
    """Keeps its connection until that breaks, or until it learns of another primary."""

    def __init__(self, sentinels):
        self.sentinels = sentinels
        self.primary = self.connection = None

    def before_dial(self):
        pass

    def execute_command(self, *words):
        connection, self.connection = self.connection, None
        if connection is None or connection.address != self.primary:
            self.before_dial()
            if self.primary is None:
                raise ConnectionError("no primary")
            connection = Plain(self.primary)
        self.connection = connection
        try:
            return connection.call(*words)
        except OSError:
            self.connection = None
            raise


class LikeJedis(Imitation):
    """Listens to all Sentinels, obeys the last one that has spoken, and asks each when it connects to it."""

    def __init__(self, sentinels):
        super().__init__(sentinels)
        for address in sentinels:
            in_background(self.listen, address)

    def listen(self, address):
        while True:
            with contextlib.suppress(OSError):
                sentinel = Plain(address)
                self.primary = sentinel.primary() or self.primary
                for primary in sentinel.switches():
                    self.primary = primary
            time.sleep(5)


class LikeLettuce(Imitation):
    """Asks the first Sentinel that it can reach when it reconnects. After a null reply it uses the last address."""

    def before_dial(self):
        for address in self.sentinels:
            with contextlib.suppress(OSError):
                self.primary = Plain(address).primary() or self.primary
                return


class LikeRedisson(Imitation):
    """Asks a random Sentinel every second, and subscribes to nothing."""

    def __init__(self, sentinels):
        super().__init__(sentinels)
        in_background(self.poll)

    def poll(self):
        while True:
            for address in random.sample(self.sentinels, len(self.sentinels)):
                with contextlib.suppress(OSError):
                    self.primary = Plain(address).primary() or self.primary
                    break
            time.sleep(1)


class LikeGoRedis(Imitation):
    """Uses one Sentinel until it fails: asks it before each dial, and keeps a subscription to it."""

    def __init__(self, sentinels):
        super().__init__(random.sample(sentinels, len(sentinels)))
        self.sentinel = None

    def before_dial(self):
        for address in filter(None, [self.sentinel, *self.sentinels]):
            with contextlib.suppress(OSError):
                if primary := Plain(address).primary():
                    self.primary = primary
                    if self.sentinel != address:
                        self.sentinel = address
                        in_background(self.listen, address)
                    return

    def listen(self, address):
        while self.sentinel == address:
            with contextlib.suppress(OSError):
                for primary in Plain(address).switches():
                    if self.sentinel != address:
                        return
                    self.primary = primary
            time.sleep(1)


def connect(kind, sentinels):
    if kind == "redis-py":
        # By default it tries a dead Sentinel again and again before it asks the next one.
        options = {"retry": Retry(NoBackoff(), 0), "socket_timeout": 1, "socket_connect_timeout": 1}
        return redis.Sentinel(sentinels, sentinel_kwargs=options, **options).master_for(NAME)
    return {"jedis": LikeJedis, "lettuce": LikeLettuce, "redisson": LikeRedisson, "go-redis": LikeGoRedis}[kind](sentinels)


def main():
    kind = sys.argv[1]
    client = connect(kind, [(address.split(":")[0], int(address.split(":")[1])) for address in sys.argv[2:]])
    last, longest, used = time.monotonic(), 0, []
    while True:
        with contextlib.suppress(OSError, redis.RedisError):
            node = client.execute_command("CLIENT INFO")
            node = node["laddr"] if isinstance(node, dict) else node.split("laddr=")[1].split()[0]
            client.execute_command("INCR", kind)
            last, longest = time.monotonic(), max(longest, time.monotonic() - last)
            used += [node] * (used[-1:] != [node])
        if used and select.select([sys.stdin], [], [], 0.05)[0]:
            if not sys.stdin.readline():
                return
            print(max(longest, time.monotonic() - last), *used, flush=True)
            longest, used = 0, used[-1:]


main()
