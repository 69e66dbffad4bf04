"""Just enough of the Redis protocol to send commands, and to tell where a reply ends."""

from collections.abc import Sequence

ERRORS, STRINGS, LISTS, MAP = b"-!", b"$=!", b"*~>", ord("%")


def encode(command: Sequence[bytes]) -> bytes:
    return b"*%d\r\n" % len(command) + b"".join(b"$%d\r\n%b\r\n" % (len(word), word) for word in command)


class Replies:
    """Counts the replies in a stream, which may arrive in pieces of any size."""

    def __init__(self) -> None:
        self.count = 0
        # Also those within arrays.
        self.errors: list[str] = []
        self._unread = bytearray()
        # Of the reply that is being read.
        self._missing_elements = 1

    def feed(self, piece: bytes) -> None:
        data, start = self._unread, 0
        data += piece
        while (line_end := data.find(b"\r\n", start)) >= 0:
            kind, end = data[start], line_end + 2
            if kind in STRINGS:
                length = int(data[start + 1 : line_end])
                end += length + 2 if length >= 0 else 0
                if end > len(data):
                    break
            elif kind in LISTS or kind == MAP:
                self._missing_elements += max(int(data[start + 1 : line_end]), 0) * (2 if kind == MAP else 1)
            if kind in ERRORS:
                self.errors.append(data[start + 1 : end - 2].decode(errors="replace"))
            start = end
            self._missing_elements -= 1
            if not self._missing_elements:
                self.count += 1
                self._missing_elements = 1
        del data[:start]
