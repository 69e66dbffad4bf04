"""Runs the program as a container of its image: under a read-only root, where only volumes can be written.

It needs root, and leaves its mounts behind: call it in the private namespaces of `pods.isolate`.
"""

import os
import pty
import subprocess
import tempfile
from collections.abc import Callable
from dataclasses import dataclass
from pathlib import Path

from common import ENVIRONMENT, PATIENCE_S, eventually, run
from pods import IMAGE_VARIABLES, PROGRAM

# The working directory and the volume of deploy/Dockerfile.
IMAGE_VOLUME = "/var/lib/quorate"
ENTRY_POINT = "/usr/bin/quorate"


@dataclass(frozen=True)
class Mount:
    source: Path
    target: str
    is_read_only: bool = False


class Container:
    """The file system, user and environment of a container, in a named network or in that of the test."""

    def __init__(self, mounts: list[Mount], user: str, variables: dict[str, str], network: str = "") -> None:
        root = new_directory(0o755)
        libraries = [Mount(path, str(path), is_read_only=True) for path in Path("/").glob("lib*") if path.is_dir()]
        image = [*libraries, Mount(Path("/proc"), "/proc"), Mount(Path(PROGRAM), ENTRY_POINT, is_read_only=True)]
        (root / "tmp").mkdir()
        (root / "tmp").chmod(0o1777)
        (root / IMAGE_VOLUME.lstrip("/")).mkdir(parents=True)
        targets = {mount: root / mount.target.lstrip("/") for mount in [*image, *mounts]}
        for mount, target in targets.items():
            target.parent.mkdir(parents=True, exist_ok=True)
            if mount.source.is_dir():
                target.mkdir(exist_ok=True)
            else:
                target.touch()
        run("mount", "--bind", "--read-only", root, root)
        for mount, target in targets.items():
            run("mount", "--rbind", "--read-only" if mount.is_read_only else "--rw", mount.source, target)
        uid, gid = user.split(":")
        self.entry_point = [
            *(("nsenter", f"--net=/run/netns/{network}") if network else ()),
            *("env", *(f"{name}={value}" for name, value in (IMAGE_VARIABLES | variables).items())),
            *("unshare", f"--root={root}", f"--wd={IMAGE_VOLUME}", f"--setuid={uid}", f"--setgid={gid}", ENTRY_POINT),
        ]

    def run(self, *arguments: str, stdin: str = "") -> str:
        return run(*self.entry_point, *arguments, stdin=stdin)

    def run_until_ctrl_c(self, arguments: list[str], meanwhile: Callable[[], None]) -> None:
        """Runs a command on a terminal. It must keep running until Ctrl-C is typed there, and then succeed."""
        keyboard, terminal = pty.openpty()
        log = new_directory(0o700) / "log"
        command = ["setsid", "--ctty", *self.entry_point, *arguments]
        with (
            log.open("w") as output,
            subprocess.Popen(command, env=ENVIRONMENT, stdin=terminal, stdout=output, stderr=output) as process,
        ):
            try:
                meanwhile()
                assert process.poll() is None, "it has ended by itself"
                os.write(keyboard, b"\x03")
                assert process.wait(PATIENCE_S) == 0
            except Exception:
                print(log.read_text())
                raise
            finally:
                process.kill()
                os.close(keyboard)
                os.close(terminal)


def new_directory(mode: int) -> Path:
    directory = Path(tempfile.mkdtemp(dir="/run"))
    directory.chmod(mode)
    return directory


def await_value(read: Callable[[], str], expected: str) -> None:
    def attempt() -> None:
        assert (found := read().strip()) == expected, found

    eventually(attempt)
