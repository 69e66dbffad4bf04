"""Starts Redis or Valkey for a benchmark."""

import contextlib
import subprocess
import tempfile
import time
from collections.abc import Iterator, Sequence
from pathlib import Path

START_SECONDS_MAX = 120


def server_command(program: str | Path, port: int, *options: str) -> list[str]:
    """A server on the loopback address that saves nothing by itself. Later options replace earlier ones."""
    usual = ["--bind", "127.0.0.1", "--port", str(port), "--save", "", "--repl-diskless-sync-delay", "0"]
    return [str(program), *usual, *options]


@contextlib.contextmanager
def launched(
    program: str | Path, port: int, *options: str, wrapper: Sequence[str] = (), directory: Path | None = None
) -> Iterator[int]:
    """The process ID of a server that is ready. Its files and its `log` are in `directory`, or in a temporary one."""
    with tempfile.TemporaryDirectory() as temporary:
        log = (directory or Path(temporary)) / "log"
        command = [*wrapper, *server_command(program, port, "--dir", str(log.parent), *options)]
        with log.open("w") as out, subprocess.Popen(command, stdout=out, stderr=out) as server:
            try:
                deadline = time.monotonic() + START_SECONDS_MAX
                while "ready to accept" not in log.read_text().lower():
                    if server.poll() is not None or time.monotonic() > deadline:
                        raise SystemExit(f"{program} did not start:\n{log.read_text()}")
                    time.sleep(0.02)
                yield server.pid
            finally:
                server.terminate()
