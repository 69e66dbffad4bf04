"""Runs the manual's recipe for the Compose files, with their services' root, volumes and environment.

Usage, as root: compose.py PROGRAM. A single node on the loopback of a private network stands in for the ring.
"""

import os
import re
import shlex
from contextlib import ExitStack
from pathlib import Path

import yaml
from common import DEPLOY, ENVIRONMENT, Object, run, running
from container import IMAGE_VOLUME, Container, Mount, await_value, new_directory
from pods import PROGRAM, isolate

IMAGE_USER = "65532:65532"
OWN_USER = 1000
SOURCE_PASSWORD = "source-password"
# What the user exports for each file.
EXPORTED = {"compose.yaml": {}, "compose.ring.yaml": {"QUORATE_RESP_PASSWORD": "node-password"}}


def node(*command: str) -> str:
    return run("redis-cli", "-p", "7379", *command).strip()


def source(*command: str) -> str:
    return run("redis-cli", "-a", SOURCE_PASSWORD, *command).strip()


def container(service: Object, user: str = IMAGE_USER, mounts: tuple[Mount, ...] = ()) -> Container:
    """Docker gives a new volume the owner and mode that its directory has in the image."""
    assert service["read_only"] and "tmpfs" not in service
    volume = new_directory(0o775)
    os.chown(volume, 65532, 0)
    return Container([Mount(volume, IMAGE_VOLUME), *mounts], user, service.get("environment", {}))


def recipe(tool: Object, work: Path) -> tuple[Container, list[list[str]]]:
    """The container of the manual and the arguments of each of its commands, for a user who is in the directory `work`."""
    page = (DEPLOY.parent / "docs/getting-started.md").read_text()
    [definition] = re.findall(r'^tool\(\) \{ docker compose run --rm (.*) tool "\$@"; \}$', page, re.MULTILINE)
    words = shlex.split(definition.replace("$(id -u)", str(OWN_USER)).replace("$PWD", str(work)))
    options = dict(zip(words[::2], words[1::2], strict=True))
    directory, target = options["--volume"].split(":")
    found = container(tool, options["--user"], (Mount(Path(directory), target),))
    lines = re.findall("^tool (.*)", page.replace("old-cache", "127.0.0.1"), re.MULTILINE)
    return found, [shlex.split(line, comments=True) for line in lines]


def check_exec(service: Object) -> None:
    exported = container(service).run("export", "-")
    node("set", "key", "changed")
    # Text mode has turned the ends of its lines into "\n".
    container(service).run("import", "-", stdin=exported.replace("\n", "\r\n"))
    assert node("get", "key") == "kept"


def check_recipe(tool: Object) -> None:
    work = new_directory(0o700)
    (work / "password").write_text(SOURCE_PASSWORD)
    (work / "password").chmod(0o600)
    for path in (work, work / "password"):
        os.chown(path, OWN_USER, OWN_USER)
    tool_container, [copy, follow, verify, export, restore] = recipe(tool, work)

    def write() -> None:
        await_value(lambda: node("get", "key"), "in the snapshot")
        source("set", "key", "followed")

    source("set", "key", "copied")
    tool_container.run(*copy)
    assert node("get", "key") == "copied"
    source("set", "key", "in the snapshot")
    tool_container.run_until_ctrl_c(follow, write)
    tool_container.run(*export)
    node("del", "key")
    tool_container.run(*restore)
    assert node("get", "key") == "followed"
    tool_container.run(*verify)


def check_file(file: Path) -> None:
    text = re.sub(r"\$\{(\w+):-(\w*)\}", lambda found: EXPORTED[file.name].get(found[1], found[2]), file.read_text())
    services = yaml.safe_load(text)["services"]
    node("set", "key", "kept")
    for name in ("cache-1", "cache-2", "cache-3"):
        check_exec(services[name])
    tool = services["tool"]
    assert tool["network_mode"] == services["cache-1"].get("network_mode", "service:cache-1")
    assert tool["profiles"], "`up` would start it"
    check_recipe(tool)


def main() -> None:
    isolate()
    run("ip", "link", "set", "lo", "up")
    work = new_directory(0o700)
    redis = ("redis-server", "--dir", str(work), "--requirepass", SOURCE_PASSWORD, "--repl-diskless-sync-delay", "0")
    with ExitStack() as cleanup:
        cleanup.enter_context(running(work / "redis.log", *redis))
        await_value(lambda: source("ping"), "PONG")
        for name, exported in EXPORTED.items():
            variables = [f"{variable}={value}" for variable, value in exported.items()]
            if exported:
                ENVIRONMENT["REDISCLI_AUTH"] = exported["QUORATE_RESP_PASSWORD"]
            with running(work / "node.log", "env", f"TMPDIR={work}", *variables, PROGRAM, "run"):
                await_value(lambda: node("ping"), "PONG")
                check_file(DEPLOY / name)
            print(f"{name}: its containers import, follow, verify, export and restore", flush=True)


if __name__ == "__main__":
    main()
