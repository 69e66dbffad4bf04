"""failover.py KIND PORT...: writes and reads until its input ends, and prints the longest time without success."""

import select
import socket
import sys
import threading
import time

import redis
from redis.backoff import NoBackoff
from redis.retry import Retry

HOST = "127.0.0.1"
TIMEOUTS = {"socket_timeout": 1, "socket_connect_timeout": 1}


class Plain:
    """A connection without the retries of a library."""

    def __init__(self, port, timeout):
        self.socket = socket.create_connection((HOST, port), timeout)
        self.input = self.socket.makefile("rb")

    def call(self, *words):
        self.socket.sendall(" ".join(map(str, words)).encode() + b"\r\n")
        return self.read()

    def read(self):
        line = self.input.readline().strip()
        if line[:1] in (b"", b"-"):
            raise ConnectionError(line)
        if line[1:] == b"-1":
            return None
        if line[:1] == b"*":
            return [self.read() for _ in range(int(line[1:]))]
        return self.input.readline().strip() if line[:1] == b"$" else line[1:]


class LikeJedis:
    """Changes its primary only when it connects to a Sentinel, or on +switch-master, as JedisSentinelPool does."""

    def __init__(self, ports):
        self.primary = self.connection = None
        # The last one decides.
        for port in reversed(ports):
            subscribed = threading.Event()
            threading.Thread(target=self.listen, args=(port, subscribed), daemon=True).start()
            subscribed.wait()

    def listen(self, port, subscribed):
        while True:
            try:
                sentinel = Plain(port, None)
                if address := sentinel.call("SENTINEL", "get-master-addr-by-name", "mymaster"):
                    self.primary = int(address[1])
                sentinel.call("SUBSCRIBE", "+switch-master")
                subscribed.set()
                while True:
                    name, *_, new_port = sentinel.read()[2].split()
                    if name == b"mymaster":
                        self.primary = int(new_port)
            except OSError:
                time.sleep(5)

    def execute_command(self, *words):
        port, connection = self.connection or (None, None)
        self.connection = None
        if port != self.primary:
            port = self.primary
            connection = Plain(port, 2)
        reply = connection.call(*words)
        self.connection = port, connection
        return reply


def connect(kind, ports):
    if kind == "cluster":
        return redis.RedisCluster(HOST, ports[0], **TIMEOUTS)
    if kind == "sentinel":
        # By default it tries a dead Sentinel again and again before it asks the next one.
        options = {"retry": Retry(NoBackoff(), 0), **TIMEOUTS}
        return redis.Sentinel([(HOST, port) for port in ports], sentinel_kwargs=options, **options).master_for("mymaster")
    return LikeJedis(ports)


def main():
    client = connect(sys.argv[1], [int(port) for port in sys.argv[2:]])
    key = f"python-{sys.argv[1]}"
    client.execute_command("INCR", key)
    print("ready", flush=True)
    last, longest = time.monotonic(), 0
    while not select.select([sys.stdin], [], [], 0.02)[0]:
        try:
            count = client.execute_command("INCR", key)
            assert int(client.execute_command("GET", key)) >= int(count)
        except (OSError, redis.RedisError, redis.exceptions.RedisClusterException):
            continue
        last, longest = time.monotonic(), max(longest, time.monotonic() - last)
    print(max(longest, time.monotonic() - last))


main()
