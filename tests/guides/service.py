"""The service of the Debian package, without root. tests/service/guest runs it under a real systemd."""

import re
import signal

CONFIG = "etc/quorate"


class Service:
    """Does for `sudo` lines what they would do. The node reads only what was installed."""

    def __init__(self, machine):
        self.machine, self.node = machine, None
        (machine.home / CONFIG).mkdir(parents=True)

    def follow(self, block):
        for line, _ in block.commands():
            self.follow_line(line)

    def follow_line(self, line):
        for command in line.split(" && "):
            if re.fullmatch("sudo systemctl (start|enable --now) quorate", command):
                self.start().wait_until_ready()
            elif command == "sudo systemctl stop quorate":
                self.node.interrupt()
            elif command == "sudo systemctl clean --what=state quorate":
                self.machine.run(f"rm -r {CONFIG}/data")
            else:
                self.machine.run(command.replace("sudo install -o quorate ", "install "))

    def start(self):
        self.node = self.machine.start(f"quorate run --config {CONFIG}/quorate.toml")
        return self

    def wait_until_ready(self):
        self.machine.until(f"quorate health --ready --config {CONFIG}")

    def restart(self):
        self.node.interrupt()
        self.start().wait_until_ready()

    def reload(self):
        self.node.process.send_signal(signal.SIGHUP)

    def configure(self, settings):
        self.machine.configure(CONFIG, settings)

    def ask(self, command):
        """The output of an admin command, whatever its exit code."""
        return self.machine.attempt(f"quorate {command} --config {CONFIG}")[1]
