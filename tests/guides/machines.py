"""Machines on one network. Each is a network namespace with a home directory. They need the namespaces of `run.py`."""

import base64
import contextlib
import itertools
import json
import os
import re
import signal
import subprocess
import sys
import time
from pathlib import Path

from pages import assert_shows

PATIENCE_S = 60
NUMBERS = itertools.count()
# Stands in for scp: the home directory of a machine is named after its address.
SCP = 'scp() { cp "$1" "$2" "$HOME/../${3/://}"; }\n'


def eventually(condition, what):
    deadline = time.monotonic() + PATIENCE_S
    while not condition():
        assert time.monotonic() < deadline, f"not within {PATIENCE_S} s: {what}"
        time.sleep(0.1)


def ip(*commands):
    for command in commands:
        subprocess.run(["ip", *command.split()], check=True)


class Network(contextlib.ExitStack):
    """Ends the processes of its machines when it is left."""

    def __init__(self, directory):
        super().__init__()
        self.directory, self.bridge = directory, f"bridge{next(NUMBERS)}"
        ip(f"link add name {self.bridge} up type bridge")

    def machine(self, address="10.0.0.100"):
        name = f"machine{next(NUMBERS)}"
        ip(f"netns add {name}", f"link add name {name} up master {self.bridge} type veth peer name eth netns {name}")
        ip(*(f"-n {name} {step}" for step in ("link set lo up", f"address add {address}/16 dev eth", "link set eth up")))
        return Machine(self, name, address)


class Program:
    """A command that keeps running."""

    def __init__(self, machine, line):
        self.line, self.log = line, machine.home / f"output-{next(NUMBERS)}"
        with self.log.open("w") as log:
            self.process = machine.spawn(f"exec {line}", stdin=subprocess.PIPE, stdout=log, start_new_session=True)
        machine.network.callback(self.kill)

    def wait_for(self, text):
        eventually(lambda: self.process.poll() is not None or text in self.log.read_text(), f"{self.line} prints {text}")
        assert text in self.log.read_text(), f"{self.line}:\n{self.log.read_text()}"
        return self

    def finish(self):
        """Ends its input, and expects success."""
        self.process.communicate(timeout=PATIENCE_S)
        assert self.process.returncode == 0, f"{self.line}:\n{self.log.read_text()}"

    def interrupt(self):
        self.process.send_signal(signal.SIGINT)
        self.finish()

    def kill(self):
        with contextlib.suppress(ProcessLookupError):
            os.killpg(self.process.pid, signal.SIGKILL)
        self.process.wait()


class Machine:
    def __init__(self, network, namespace, address):
        self.network, self.namespace, self.address = network, namespace, address
        self.home = network.directory / address
        (self.home / "tmp").mkdir(parents=True)

    def spawn(self, line, **options):
        # The guides name directories of the system, which a test must not touch.
        line = re.sub(r" /(etc|var)/", r" ./\1/", line)
        variables = {name: value for name, value in os.environ.items() if not name.startswith("QUORATE_")}
        variables |= {"HOME": str(self.home), "TMPDIR": str(self.home / "tmp"), "PYTHONDONTWRITEBYTECODE": "1"}
        command = ["nsenter", f"--net=/run/netns/{self.namespace}", "bash", "-o", "pipefail", "-c", SCP + line]
        return subprocess.Popen(command, cwd=self.home, env=variables, stderr=subprocess.STDOUT, text=True, **options)

    def attempt(self, line, typed=""):
        process = self.spawn(line, stdin=subprocess.PIPE, stdout=subprocess.PIPE)
        output, _ = process.communicate(typed, PATIENCE_S)
        return process.returncode, output

    def run(self, line, typed="", code=0):
        exit_code, output = self.attempt(line, typed)
        assert exit_code == code, f"{line} has ended with {exit_code}:\n{output}"
        return output.strip()

    def until(self, line):
        eventually(lambda: self.attempt(line)[0] == 0, line)

    def follow(self, block, typed="", code=0, prefix=""):
        """Runs all commands of a block, and returns the output of the last."""
        for line, shown in block.commands():
            output = self.run(prefix + line, typed, code)
            assert_shows(output, shown)
        return output

    def start(self, line):
        return Program(self, line)

    def python(self, program):
        return self.start(f"{sys.executable} -u {self.write(f'program{next(NUMBERS)}.py', program)}")

    def write(self, name, text):
        Path(self.home, name).write_text(text)
        Path(self.home, name).chmod(0o600)
        return name

    def configure(self, bundle, settings):
        """Sets keys in a configuration. Lines that set them already are removed."""
        file = Path(self.home, bundle, "quorate.toml")
        keys = tuple(f"{key} = " for key in re.findall(r"^(\w+) *=", settings, re.MULTILINE))
        kept = (line for line in file.read_text().splitlines(keepends=True) if not line.startswith(keys))
        file.write_text("".join(kept) + settings)

    def fetch(self, url, login=""):
        headers = {"Authorization": f"Basic {base64.b64encode(login.encode()).decode()}"} if login else {}
        request = f"web.Request(sys.argv[1], headers={json.dumps(headers)})"
        program = f"import sys, urllib.request as web; print(web.build_opener(web.ProxyHandler({{}})).open({request}).read().decode())"
        return self.run(f"{sys.executable} -c '{program}' {url}")

    def dev(self, options=""):
        return self.start(f"quorate dev {options}").wait_for("\nready\n")

    def redis(self, options=""):
        self.start(f"redis-server --save '' --protected-mode no --repl-diskless-sync-delay 0 {options}").wait_for("Ready to accept")
        return self
