"""Follows the guides, and fails if one has a code block that no scenario has used. Needs Linux, but no root."""

import argparse
import os
import shutil
import subprocess
import sys
import tempfile
import time
from pathlib import Path

import scenarios
from combined import combined
from machines import Network
from pages import guides
from recipes import applications

# The blocks that no scenario runs, by their page or their heading.
ELSEWHERE = {
    "getting-started": "tests/processes/setup/first_steps.rs runs it, but for the installation and Docker",
    "kubernetes": "needs Kubernetes; see tests/service/chart",
    "Run it as a service": "needs root; see tests/service/guest",
    "Choose a size": "a formula",
    "Python": "tests/clients/fills.py runs it",
    "Node": "tests/clients/fills.mjs runs it",
}
# The scenarios that belong to no single page. They get all pages.
OTHERS = {"container": scenarios.container, "combined": combined}
TOOLS = "ip", "nsenter", "node", "openssl", "php", "redis-cli", "redis-server", "ruby", "unshare"
# All processes end with this one, and nothing outside is reachable.
UNSHARE = ["unshare", "--map-root-user", "--net", "--mount", "--pid", "--fork", "--mount-proc", "--kill-child"]
CANNOT_RUN = 77


def enter_namespaces():
    os.environ["PATH"] += ":/usr/sbin:/sbin"
    for tool in TOOLS:
        if not shutil.which(tool):
            print(f"{tool} is not installed")
            sys.exit(CANNOT_RUN)
    probe = subprocess.run([*UNSHARE, "ip", "link", "add", "type", "veth"], capture_output=True, text=True, check=False)
    if probe.returncode:
        print(f"this user cannot create network namespaces: {probe.stderr}")
        sys.exit(CANNOT_RUN)
    with tempfile.TemporaryDirectory() as directory:
        sys.exit(subprocess.run([*UNSHARE, sys.executable, "-B", *sys.argv, "--inside", directory], check=False).returncode)


def prepare(directory, program):
    (directory / "bin").mkdir()
    (directory / "bin/quorate").symlink_to(program)
    os.environ["PATH"] = f"{directory}/bin:{os.environ['PATH']}"
    hosts = {"localhost": "127.0.0.1", **scenarios.HOSTS}
    (directory / "hosts").write_text("".join(f"{address} {name}\n" for name, address in hosts.items()))
    for mount in ["-t tmpfs none /run", "-t tmpfs none /var/lib", f"--bind {directory}/hosts /etc/hosts"]:
        subprocess.run(["mount", *mount.split()], check=True)


def follow(page, network, args):
    scenario = applications if page.name == "applications" else getattr(scenarios, page.name.replace("-", "_"))
    scenario(page, network, args)
    unused = [block for block in page.blocks if not block.is_used and block.heading not in ELSEWHERE]
    assert not unused, f"no scenario runs {unused}"


def main():
    pages = {name: page for name, page in guides().items() if name not in ELSEWHERE}
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("program", type=os.path.abspath)
    parser.add_argument("guides", nargs="*", default=[*pages, "container"], help="default: all but `combined`")
    parser.add_argument("--rust", type=os.path.abspath, help="the program of the process tests, which has the blocks of Rust")
    parser.add_argument("--inside", type=Path, help=argparse.SUPPRESS)
    args = parser.parse_args()
    if not args.inside:
        enter_namespaces()
    prepare(args.inside, args.program)
    for number, name in enumerate(args.guides):
        print(name, end=": ", flush=True)
        begun = time.monotonic()
        # A short path, because that of a socket is limited.
        with Network(args.inside / str(number)) as network:
            if name in OTHERS:
                OTHERS[name](guides(), network, args)
            else:
                follow(pages[name], network, args)
        print(f"ok in {time.monotonic() - begun:.0f} s", flush=True)


if __name__ == "__main__":
    main()
