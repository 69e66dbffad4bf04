"""A load of `SET`s with long values, for `overload.py`.

A client that copies a megabyte into its socket does more work than the Valkey that receives it. These clients send
the value from a file instead, which the kernel need not copy.
"""

import contextlib
import os
import select
import socket
import tempfile
import time
from collections import Counter
from dataclasses import dataclass, field
from itertools import cycle, islice

REPLY_WAIT_MAX_S = 60


@dataclass(frozen=True)
class Traffic:
    value_bytes: int
    keys: int
    clients: int
    seconds: float
    # Requests per second, or as many as the clients can send.
    rate: int | None


@dataclass
class Outcome:
    seconds: float = 0
    # Of the writes that succeeded, from the time at which each was due.
    latencies_s: list[float] = field(default_factory=list)
    errors: Counter[str] = field(default_factory=Counter)


class Client:
    """Sends one request at a time. `value` is a file with the end of each request."""

    def __init__(self, connection: socket.socket, value: int, poll: select.epoll) -> None:
        self._connection, self._value, self._poll = connection, value, poll
        self._length, self._sent = os.fstat(value).st_size, 0
        self.due = 0.0
        connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        # Where BBR is the default, its pacing keeps the server waiting even on loopback.
        connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_CONGESTION, b"reno")
        connection.setblocking(False)
        poll.register(connection, select.EPOLLIN)

    def start(self, key: int, due: float) -> None:
        self._connection.sendall(b"*3\r\n$3\r\nSET\r\n$16\r\nkey:%012d\r\n" % key, socket.MSG_MORE)
        self._sent, self.due = 0, due
        self.proceed()

    def proceed(self) -> bytes | None:
        """Sends more of the request, or returns its reply, which is short enough to arrive in one piece."""
        if self._sent == self._length:
            if reply := self._connection.recv(4096):
                return reply
            raise SystemExit("the server has closed a connection")
        with contextlib.suppress(BlockingIOError):
            self._sent += os.sendfile(self._connection.fileno(), self._value, self._sent, self._length - self._sent)
        self._poll.modify(self._connection, select.EPOLLIN if self._sent == self._length else select.EPOLLOUT)
        return None


def drive(traffic: Traffic, clients: dict[int, Client], poll: select.epoll) -> Outcome:
    outcome, idle, started, start = Outcome(), list(clients.values()), 0, time.monotonic()
    while (is_sending := time.monotonic() < start + traffic.seconds) or len(idle) < len(clients):
        timeout: float = REPLY_WAIT_MAX_S
        while is_sending and idle:
            due = start + started / traffic.rate if traffic.rate else time.monotonic()
            if (early := due - time.monotonic()) > 0:
                timeout = early
                break
            idle.pop().start(started % traffic.keys, due)
            started += 1
        if not (ready := poll.poll(timeout)) and timeout == REPLY_WAIT_MAX_S:
            raise SystemExit("the server does not reply")
        for client in (clients[number] for number, _ in ready):
            if reply := client.proceed():
                idle.append(client)
                if reply == b"+OK\r\n":
                    outcome.latencies_s.append(time.monotonic() - client.due)
                else:
                    outcome.errors[reply[1:].split()[0].decode()] += 1
    outcome.seconds = time.monotonic() - start
    return outcome


def send(traffic: Traffic, addresses: list[str]) -> Outcome:
    with contextlib.ExitStack() as stack:
        poll, value = stack.enter_context(select.epoll()), stack.enter_context(tempfile.TemporaryFile())
        value.write(b"$%d\r\n%b\r\n" % (traffic.value_bytes, os.urandom(traffic.value_bytes)))
        value.flush()
        clients = {}
        for address in islice(cycle(addresses), traffic.clients):
            host, port = address.split(":")
            connection = stack.enter_context(socket.create_connection((host, int(port))))
            clients[connection.fileno()] = Client(connection, value.fileno(), poll)
        return drive(traffic, clients, poll)
