"""Records a trace for `pages.py`, as a relay between an application and a Valkey on localhost.

Visit one page at a time, and after each write its kind, such as `view`, as a line to this program's input. The trace is
complete when the input ends. Keys are renamed, and the values of strings are replaced by their lengths unless they are
numbers. `EXPIREAT` becomes `EXPIRE`, because its time will be past in a replay. All other arguments are kept as they
are, so look at a trace before you share it. Subscriptions and blocking commands cannot be recorded.
"""

import argparse
import gzip
import json
import queue
import re
import select
import socket
import sys
import threading
import time
from collections.abc import Sequence
from pathlib import Path

import redis
from resp import Replies, encode

Command = list[bytes]
# What a client sends with shorter gaps, and without waiting for a reply, is one pipeline.
PIPELINE_GAP_S = 0.005
VALUE_POSITIONS = {b"SET": 2, b"SETNX": 2, b"GETSET": 2, b"SETEX": 3, b"PSETEX": 3}
NUMBER = re.compile(rb"-?\d{1,18}")
RECEIVE_BYTES = 1 << 16


def receive(connection: socket.socket, size: int) -> bytes:
    if piece := connection.recv(size):
        return piece
    raise EOFError


def read_command(client: socket.socket) -> Command:
    """Reads nothing ahead, so that `select` can tell whether another command follows."""

    def header() -> int:
        line = b""
        while not line.endswith(b"\r\n"):
            line += receive(client, 1)
        return int(line[1:])

    def word() -> bytes:
        data, size = b"", header() + 2
        while len(data) < size:
            data += receive(client, size - len(data))
        return data[:-2]

    return [word() for _ in range(header())]


def with_relative_time(command: Command) -> Command:
    if command[0].upper() != b"EXPIREAT":
        return command
    _, key, deadline, *options = command
    return [b"EXPIRE", key, b"%d" % (int(deadline) - int(time.time())), *options]


def relay(client: socket.socket, port: int, trips: queue.SimpleQueue[list[Command]]) -> None:
    with client, socket.create_connection(("127.0.0.1", port)) as server:
        while True:
            try:
                trip = [read_command(client)]
                while select.select([client], [], [], PIPELINE_GAP_S)[0] and client.recv(1, socket.MSG_PEEK):
                    trip.append(read_command(client))
            except (EOFError, ConnectionError):
                return
            server.sendall(b"".join(map(encode, trip)))
            replies, data = Replies(), b""
            while replies.count < len(trip):
                piece = receive(server, RECEIVE_BYTES)
                replies.feed(piece)
                data += piece
            # A replay allows no errors. After NOSCRIPT, a client loads its script and tries again.
            if replies.errors:
                print(f"left out a round trip: {replies.errors[0]}", file=sys.stderr)
            else:
                trips.put([with_relative_time(command) for command in trip])
            client.sendall(data)


def accept(listener: socket.socket, port: int, trips: queue.SimpleQueue[list[Command]]) -> None:
    while True:
        threading.Thread(target=relay, args=(listener.accept()[0], port, trips), daemon=True).start()


class Disguise:
    """Gives each key a number, and pads the new name to the length of the old."""

    def __init__(self, server: redis.Redis, prefix: str) -> None:
        self._server, self._prefix = server, prefix
        self._numbers: dict[bytes, int] = {}

    def of(self, command: Command) -> list[str | int]:
        keys, value_position = self._keys(command), VALUE_POSITIONS.get(command[0].upper())
        words: list[str | int] = []
        for position, word in enumerate(command):
            if position == value_position and not NUMBER.fullmatch(word):
                words.append(len(word))
            elif word in keys:
                number = self._numbers.setdefault(word, len(self._numbers))
                words.append(f"{self._prefix}:{number}:".ljust(len(word), "k"))
            else:
                words.append(word.decode())
        return words

    def _keys(self, command: Command) -> Sequence[bytes]:
        try:
            keys: list[bytes] = self._server.execute_command("COMMAND", b"GETKEYS", *command)
        except redis.ResponseError:
            # The command has none.
            return []
        return keys


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("trace", type=Path, help="the file to write, NAME.pages.jsonl.gz")
    parser.add_argument("--port", type=int, required=True, help="for the application")
    parser.add_argument("--valkey-port", type=int, required=True)
    args = parser.parse_args()
    server = redis.Redis("127.0.0.1", args.valkey_port)
    # The keys are wanted as they come, not the description of commands that redis-py expects.
    server.set_response_callback("COMMAND", lambda reply, **_: reply)
    disguise = Disguise(server, args.trace.name[0])
    trips: queue.SimpleQueue[list[Command]] = queue.SimpleQueue()
    listener = socket.create_server(("127.0.0.1", args.port))
    threading.Thread(target=accept, args=(listener, args.valkey_port, trips), daemon=True).start()
    with gzip.open(args.trace, "wt", encoding="utf-8") as trace:
        for kind in sys.stdin:
            own = [trips.get() for _ in range(trips.qsize())]
            page = {"kind": kind.strip(), "trips": [[disguise.of(command) for command in trip] for trip in own]}
            print(json.dumps(page, separators=(",", ":")), file=trace)


if __name__ == "__main__":
    main()
