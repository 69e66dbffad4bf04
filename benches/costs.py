"""Measures beside Valkey whether a command costs what it touches.

Needs Linux with two processors, redis-py, redis-benchmark and valkey-server. The two sides of a ratio take turns, and
each figure is the median of the turns.
"""

import argparse
import csv
import itertools
import selectors
import socket
import subprocess
import time
from collections.abc import Callable, Iterable
from functools import partial
from statistics import median

import redis
from nodes import MIB, cluster, resident_mib
from speed import LOAD_CORE, SERVER_CORE, Server, Servers

SIZES = (10_000, 200_000)
TWO_KEYS = (
    "EVAL \"redis.call('incr',KEYS[1]) return redis.call('incr',KEYS[2])\" 2 a# b#"
)
END = b"+PONG\r\n"
NUMBERS = itertools.count()


def ring(servers: Servers, members: int, *settings: str) -> Server:
    """The last address is that of a proxy."""
    nodes = servers.enter_context(
        cluster(servers.args, members, 4096, next(servers.ports), settings=settings, proxies=1)
    )
    time.sleep(3)
    return Server(
        "Quorate", nodes.addresses, [node["pid"] for node in nodes.nodes], nodes=nodes
    )


def valkey(servers: Servers, wrapper: Iterable[str] = ()) -> Server:
    port = servers.args.port + next(servers.ports)
    return Server(
        "Valkey", [f"127.0.0.1:{port}"], [servers.start("valkey-server", port, wrapper)]
    )


def connect(address: str) -> socket.socket:
    host, port = address.split(":")
    connection = socket.create_connection((host, int(port)))
    connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
    return connection


def encode(template: str, numbers: Iterable[int]) -> bytes:
    """Commands are separated by semicolons, and `#` is the number. A `PING` marks the end of the replies."""
    lines = (template + ";").replace(";", "\r\n")
    return (
        "".join(lines.replace("#", f"{number:08}") for number in numbers) + "PING\r\n"
    ).encode()


def receive(connection: socket.socket) -> None:
    replies = bytearray()
    while not replies.endswith(END):
        replies += connection.recv(1 << 20) or b"\n-closed" + END
    if (error := (b"\n" + replies).find(b"\n-")) >= 0:
        raise SystemExit(replies[error : error + 200].decode())


def fill(address: str, template: str, count: int) -> None:
    with connect(address) as connection:
        for first in range(0, count, 1000):
            connection.sendall(encode(template, range(first, min(first + 1000, count))))
            receive(connection)


def compare(
    servers: Servers, first: Callable[[], float], second: Callable[[], float]
) -> str:
    turns = [(first(), second()) for _ in range(servers.args.turns)]
    one, other = (median(side) for side in zip(*turns, strict=True))
    return f"{one:,.0f} / {other:,.0f} = {median(a / b for a, b in turns):.2f}"


def processor_us(
    server: Server, addresses: list[str], template: str, count: int = 100
) -> float:
    """Of all processes for one request, through these addresses in turn."""
    connections = [connect(address) for address in addresses]
    before = server.processor_seconds()
    for connection in itertools.islice(itertools.cycle(connections), count):
        number = next(NUMBERS)
        connection.sendall(
            encode(template.replace("%", str(100_000 + number)), [number % SIZES[0]])
        )
        receive(connection)
    used: float = server.processor_seconds() - before
    for connection in connections:
        connection.close()
    return used * 1e6 / count


def rate(address: str, *options: str, wrapper: Iterable[str] = ()) -> float:
    command = [
        *wrapper,
        "redis-benchmark",
        "-p",
        address.split(":")[1],
        "--csv",
        "-c",
        "50",
        *options,
    ]
    lines = subprocess.run(
        command, check=True, capture_output=True, text=True
    ).stdout.splitlines()
    return float(list(csv.reader(lines))[-1][1])


def values(servers: Servers) -> None:
    """Microseconds of processor time with 200,000 / 10,000 entries, or with strings of 10 MB / 500 kB."""
    ours, theirs = ring(servers, 4, "keyspace_local=cold=off"), valkey(servers)
    for server, size in itertools.product((ours, theirs), SIZES):
        for template in (
            "HSET h@ entry-number# " + "v" * 30,
            "SADD s@ entry-number#",
            "ZADD z@ 1# #",
            "RPUSH l@ #",
        ):
            fill(server.addresses[0], template.replace("@", str(size)), size)
        redis.from_url("redis://" + server.addresses[0]).set(
            f"b{size}", bytes(50 * size)
        )
    reads = [
        "HGET h@ entry-number#",
        "HLEN h@",
        "SISMEMBER s@ entry-number#",
        "ZRANGE z@ 0 9",
        "ZRANK z@ #",
        "LLEN l@",
    ]
    reads += ["GETBIT b@ %", "GETRANGE b@ 0 9", "HSCAN h@ 0"]
    writes = ["HSET h@ entry-number# %", "MULTI;HSET h@ entry-number# %;INCR n;EXEC"]
    writes += ["SETBIT b@ % 1", "APPEND b@ x", "EXPIRE b@ %"]
    ways = (
        ("proxy", ours, ours.addresses[-1:]),
        ("all in turn", ours, ours.addresses),
        ("Valkey", theirs, theirs.addresses),
    )
    for template in reads + writes:
        print(f"{template:42}", end="")
        for name, server, addresses in ways:
            small, large = (
                partial(processor_us, server, addresses, template.replace("@", str(n)))
                for n in SIZES
            )
            print(f" | {name}: {compare(servers, large, small)}", end="")
        print()
    fill(ours.addresses[0], "SET cold " + "v" * 30, 1)
    load = partial(rate, ours.addresses[-1], "-n", "50000")
    hget = partial(load, "HGET", f"h{SIZES[1]}", "entry-number00000007")
    print(
        "HGET / GET without a lease, per second:",
        compare(servers, hget, partial(load, "GET", "cold")),
    )


def scan_us(server: Server) -> float:
    """For a thousand keys of a scan."""
    before, keys = (
        server.processor_seconds(),
        redis.from_url("redis://" + server.addresses[0]).scan_iter(),
    )
    count = sum(1 for _ in itertools.islice(keys, 10_000))
    return float(server.processor_seconds() - before) * 1e9 / count


def listings(servers: Servers) -> None:
    """Microseconds of processor time with 1,000,000 / 50,000 keys."""
    for pair in (
        (ring(servers, 3), ring(servers, 3)),
        (valkey(servers), valkey(servers)),
    ):
        for server, keys in zip(pair, (1_000_000, 50_000), strict=True):
            fill(server.addresses[0], "SET key:# value", keys)
            fill(server.addresses[0], "SELECT 1;SET only one", 1)
        print(
            pair[0].name,
            "SCAN, 1,000 keys:",
            compare(servers, *(partial(scan_us, server) for server in pair)),
        )
        for template, count in (
            ("KEYS key:0000001*", 1),
            ("SELECT 1;KEYS *", 10),
            ("DBSIZE", 10),
            ("INFO keyspace", 10),
        ):
            sides = (
                partial(processor_us, server, server.addresses[:1], template, count)
                for server in pair
            )
            print(pair[0].name, f"{template}:", compare(servers, *sides))


def one_node(servers: Servers) -> None:
    """Requests per second of one node / Valkey, each on one processor, in pipelines of 16."""
    pair = next(servers.quorate(1, wrapper=SERVER_CORE)), valkey(servers, SERVER_CORE)

    def load(server: Server, test: str) -> float:
        # A longer list would exceed `max_value_bytes`.
        fill(server.addresses[0], "DEL mylist", 1)
        options = f"-P 16 -r 100000 -d 100 -n {150_000 if test == 'lpush' else 600_000} -t {test}"
        return rate(server.addresses[0], *options.split(), wrapper=LOAD_CORE)

    for test in "set", "get", "incr", "hset", "sadd", "zadd", "lpush":
        print(
            f"{test}:",
            compare(servers, *(partial(load, server, test) for server in pair)),
        )


def pipeline_us(address: str, templates: list[str]) -> float:
    numbers = list(itertools.islice(NUMBERS, 1000))
    request = b"".join(
        encode(template, numbers).removesuffix(b"PING\r\n") for template in templates
    )
    with connect(address) as connection:
        begun = time.monotonic()
        connection.sendall(request + b"PING\r\n")
        receive(connection)
        return (time.monotonic() - begun) * 1e6


def callers(address: str, templates: list[str], connections: int) -> float:
    """Calls per second of 64 callers. Those that share a connection wait for each other's replies."""
    each, calls, forms = 64 // connections, 0, itertools.cycle(templates)

    def send(connection: socket.socket) -> None:
        connection.sendall(
            encode(
                ";".join(
                    next(forms).replace("#", str(next(NUMBERS))) for _ in range(each)
                ),
                [0],
            )
        )

    opened = [connect(address) for _ in range(connections)]
    with selectors.DefaultSelector() as selector:
        begun = time.monotonic()
        for connection in opened:
            selector.register(connection, selectors.EVENT_WRITE, connection)
        while time.monotonic() < begun + 1:
            for key, event in selector.select():
                if event == selectors.EVENT_READ:
                    receive(key.data)
                    calls += each
                selector.modify(key.data, selectors.EVENT_READ, key.data)
                send(key.data)
        took = time.monotonic() - begun
    for connection in opened:
        receive(connection)
        connection.close()
    return calls / took


def pipelines(servers: Servers) -> None:
    """Through a proxy of four members."""
    ours = ring(servers, 4)
    proxy = ours.addresses[-1]
    for pair in "DEL l#;RPUSH l# a", "SET k# 1;ZADD index 1 #":
        sides = (
            partial(pipeline_us, proxy, templates)
            for templates in ([pair], pair.split(";"))
        )
        print(
            f"{pair}, microseconds for 1,000 pairs / grouped by kind:",
            compare(servers, *sides),
        )
    listen = ["redis-cli", "-p", ours.addresses[0].split(":")[1], "SUBSCRIBE", "news"]
    servers.callback(
        servers.enter_context(
            subprocess.Popen(listen, stdout=subprocess.DEVNULL)
        ).terminate
    )
    for load in (
        ["SET k# 1"],
        ["SET k# 1", "DEL k#"],
        ["PUBLISH news #"],
        ["MULTI;PTTL k#;GET k#;EXEC"],
        [TWO_KEYS],
    ):
        shared, apart = (
            partial(callers, proxy, load, connections) for connections in (1, 64)
        )
        print(
            f"{', '.join(load):.30}, per second on 1 / 64 connections:",
            compare(servers, shared, apart),
        )


def memory(servers: Servers) -> None:
    """Resident bytes per copy of 200,000 keys, on three members / Valkey."""
    for template in (
        "HSET user:# name someone-# mail #@example.org visits 17 plan basic seen 1700000000",
        "SADD tags:# red-# green blue yellow black",
        "SADD ids:# 1 22 333 4444 5555 6666 7777 8888 9999 10000",
    ):
        with Servers(servers.args) as own:
            pair = next(own.quorate(3)), valkey(own)
            time.sleep(3)
            before = [
                sum(resident_mib(pid, "RssAnon") for pid in server.pids)
                for server in pair
            ]
            for server in pair:
                fill(server.addresses[0], template, 200_000)
            # Until what is kept for retries of the updates is freed.
            time.sleep(20)
            ours, theirs = (
                (sum(resident_mib(pid, "RssAnon") for pid in server.pids) - empty)
                * MIB
                / len(server.pids)
                / 200_000
                for server, empty in zip(pair, before, strict=True)
            )
            print(f"{template:.10}: {ours:.0f} / {theirs:.0f} = {ours / theirs:.2f}")


def main() -> None:
    sections = {
        run.__name__: run for run in (values, listings, one_node, pipelines, memory)
    }
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("program")
    parser.add_argument(
        "--only",
        nargs="+",
        choices=sections,
        default=list(sections),
        help="these sections",
    )
    parser.add_argument("--turns", type=int, default=3)
    parser.add_argument("--port", type=int, default=18379, help="the first RESP port")
    parser.set_defaults(cgroup=None, other=[], set=[])
    args = parser.parse_args()
    for name in args.only:
        print(sections[name].__doc__)
        with Servers(args) as servers:
            sections[name](servers)


if __name__ == "__main__":
    main()
