"""The recipes of several guides, one after the other on one cluster of services. None may break an earlier one."""

import json
import re
import time
from dataclasses import dataclass, replace

from machines import eventually
from scenarios import MEMBERS
from service import CONFIG, Service

# The guides show each step for this machine. A reader adapts it to the others.
EXAMPLE_NAME, EXAMPLE_ADDRESS = "cache-1", "10.0.0.5"
IN_CLUSTER_DIR = "cd quorate-cluster && "
SHOP = "--user shop --pass new-password"
ADMIN = "--user admin --pass admin-password"
THROUGH_SENTINELS = """
import redis
options = {{"username": "shop", "password": "new-password", "ssl": True, "ssl_ca_certs": "all.pem", "socket_timeout": 5}}
for address in {addresses}:
    cache = redis.Sentinel([(address, 26379)], sentinel_kwargs=options, **options).master_for("mymaster")
    assert cache.get("shop:visits") == b"{visits}"
    assert cache.connection_pool.master_address[0] in {addresses}
"""


@dataclass
class Host:
    """A machine with its service, and what its application needs to connect."""

    name: str
    service: Service
    tls: str = ""
    login: str = ""

    @property
    def machine(self):
        return self.service.machine

    def own(self, block):
        return replace(block, text=block.text.replace(EXAMPLE_NAME, self.name).replace(EXAMPLE_ADDRESS, self.machine.address))

    def call(self, command, login=None):
        return self.machine.attempt(f"redis-cli --no-auth-warning -h 127.0.0.1 -p 7379 {self.tls} {login or self.login} {command}")[1].strip()


class Reader:
    """Each public method is one step. What changes a single machine is kept apart, because a new one needs it too."""

    def __init__(self, pages, network):
        self.pages, self.network, self.admin = pages, network, network.machine()
        self.members, self.proxies, self.visits, self.saved_visits = [], [], 0, None
        self.users_file = self._under("security", "Users")[0].text

    def zones(self):
        assert "warning" not in self.admin.follow(*self._under("cluster", "Spread it over zones"))
        self.members = [self._install(name, address) for name, address in MEMBERS.items()]
        for host in self.members:
            host.service.start()
        self._wait_for_zones(["a", "b", "c"])

    def tls(self):
        for host in self.members:
            self._secure(host)
            host.service.restart()
        *_, ping = self._under("security", "A password with TLS")
        self.admin.run(f"cp {self.members[0].machine.home}/resp.pem .")
        assert self.admin.follow(ping, "secret\n").endswith("PONG")

    def users(self):
        self._spread_users()
        assert "NOPERM" in self.members[0].call("set prices:1 x")
        assert "NOAUTH" in self.members[0].call("get shop:visits", "--pass secret")

    def proxy(self):
        write, *_ = (line for line, _ in self._under("cluster", "Add proxies")[0].commands())
        assert "warning" not in self.admin.run(write)
        host = self._install("app-1", "10.0.1.5")
        self._give_users(host)
        host.service.start().wait_until_ready()
        self.proxies.append(host)

    def sentinels(self):
        self.users_file = re.sub(r"(?m)^(user shop .*)$", rf"\1 {self.pages['clients'].quoted('+sentinel')}", self.users_file)
        for host in self.members:
            self._give_users(host)
            self._add_sentinel(host)
            host.service.restart()
        self._spread_users()
        self._check_sentinels()

    def metrics(self):
        settings, job = self._under("monitoring", "Alerts")
        for host in self.members:
            host.service.configure(settings.text)
            host.service.restart()
        [targets] = re.findall(r"targets: (.*)", job.text)
        assert ["quorate_build_info" in self.admin.fetch(f"http://{target}/metrics") for target in json.loads(targets)] == [True] * 3
        assert "All 4 nodes are up" in self.members[0].machine.fetch("http://127.0.0.1:7579/")

    def backup(self):
        plain, user, export = self._under("coming-from-redis", "Regular backups")
        self.users_file += user.text
        self._spread_users()
        first = self.members[0]
        eventually(lambda: "backup" in first.call("acl users", ADMIN), "the user is loaded")
        for command in ["hset shop:cart eggs 2", "xadd shop:orders 1-1 eggs 2", "xgroup create shop:orders packers 0", "-n 3 set shop:a b ex 999"]:
            first.call(command)
        first.machine.write("backup.password", "backup-password\n")
        first.machine.run(plain.commands()[0][0])
        assert "exported 4 keys" in first.machine.follow(export)
        self.saved_visits = self.visits

    def new_machine(self):
        page = self.pages["cluster"]
        assert "in zone a" in self.members[0].machine.run(f"{page.quoted('quorate ring plan --join')} --config {CONFIG}")
        assert "warning" not in self.admin.run(page.quoted("quorate init cache-4"))
        host = self._install("cache-4", "10.0.0.8")
        self._secure(host)
        self._give_users(host)
        self._add_sentinel(host)
        host.service.configure(self._under("monitoring", "Alerts")[0].text)
        host.service.start()
        self.members.append(host)
        self._wait_for_zones(["a", "b", "c", "a"])
        self._check_sentinels()

    def renewal(self):
        renew, install = self._under("security", "Renew")
        for host in self.members + self.proxies:
            self.admin.follow(host.own(renew), prefix=IN_CLUSTER_DIR)
            host.service.follow(host.own(install))
        self._wait_for_logs(r"loaded new certificates")

        # The nodes go on without their old certificates, so they really use the new ones.
        revoke, install = self._under("security", "Revoke")
        self.admin.run(f"{IN_CLUSTER_DIR} quorate certs revoke certs/replaced/*.pem")
        for host in self.members + self.proxies:
            _, (copy, _) = host.own(revoke).commands()
            self.admin.run(IN_CLUSTER_DIR + copy)
            host.service.follow(host.own(install))
        self._wait_for_logs(r"loaded new certificates.*revoked=5")
        self._wait_for_zones(["a", "b", "c", "a"])

    def restore(self):
        first, last = self.members[0], self.members[-1]
        assert first.call("flushall", ADMIN) == "OK" and last.call("exists shop:visits") == "0"
        first.machine.write("admin.password", "admin-password\n")
        *_, export = self._under("coming-from-redis", "Regular backups")
        login = export.text[export.text.index("--user") :].replace("backup", "admin")
        assert "imported 4 keys" in first.machine.run(f"quorate import backups/*.resp.zst {login}")
        self.visits = self.saved_visits
        assert [last.call("hget shop:cart eggs"), last.call("-n 3 get shop:a")] == ["2", "b"]
        assert "packers" in last.call("xinfo groups shop:orders")
        self._check_sentinels()
        for finding in json.loads(first.service.ask("doctor --json").splitlines()[0])["findings"]:
            assert finding["severity"] == "ok" or finding["check"] not in ("certificates", "settings", "ports"), finding
            assert "no zone" not in finding["found"], finding

    def check_applications(self):
        """The application of each machine counts on 127.0.0.1, without a retry."""
        for host in self.members + self.proxies:
            self.visits += 1
            reply = host.call("incr shop:visits")
            assert reply == str(self.visits), f"{host.name} replies {reply!r}, not {self.visits}"

    def _under(self, page, heading):
        return self.pages[page].under(heading)

    def _install(self, name, address):
        host = Host(name, Service(self.network.machine(address)))
        self.admin.run(f"scp -rp quorate-cluster/{name} {address}:")
        [block] = self._under("cluster", "Run it as a service")
        [install] = (line for line, _ in host.own(block).commands() if line.startswith("sudo install"))
        host.service.follow_line(install)
        return host

    def _secure(self, host):
        files, install, settings, _ = map(host.own, self._under("security", "A password with TLS"))
        host.machine.follow(files, "secret\n")
        host.service.follow(install)
        host.service.configure(settings.text)
        host.tls, host.login = "--tls --cacert resp.pem", "--pass secret"

    def _give_users(self, host):
        host.machine.write(f"{CONFIG}/users.acl", self.users_file)
        host.service.configure(self.pages["security"].quoted("acl_file = ") + "\n")
        host.login = SHOP

    def _spread_users(self):
        for host in self.members + self.proxies:
            self._give_users(host)
            host.service.reload()
        for host in self.members + self.proxies:
            eventually(lambda host=host: host.call("ping") == "PONG", f"{host.name} has its users")

    def _add_sentinel(self, host):
        settings = host.own(self._under("clients", "Use another node when yours is down")[0]).text
        # The guide says that TLS takes the place of this line.
        host.service.configure(re.sub(r"(?m)^protected_mode.*\n", "", settings))

    def _check_sentinels(self):
        addresses = [host.machine.address for host in self.members]
        self.admin.write("all.pem", "".join((host.machine.home / "resp.pem").read_text() for host in self.members))
        self.admin.python(THROUGH_SENTINELS.format(addresses=addresses, visits=self.visits)).finish()
        ask = f"redis-cli --no-auth-warning -h {addresses[0]} -p 26379 --tls --cacert all.pem {SHOP} sentinel sentinels mymaster"
        eventually(lambda: set(addresses[1:]) <= set(self.admin.run(ask).split()), "a Sentinel lists the others")

    def _wait_for_zones(self, zones):
        def has_settled(host):
            host.service.wait_until_ready()
            ring = json.loads(host.service.ask("ring status --json"))
            members = [(node["zone"], node["state"]) for node in ring["nodes"] if node["id"].startswith("cache-")]
            return ring["change"] is None and members == [(zone, "up") for zone in zones]

        eventually(lambda: all(map(has_settled, self.members + self.proxies)), f"the members are up, in the zones {zones}")

    def _wait_for_logs(self, pattern):
        logs = [host.service.node.log for host in self.members + self.proxies]
        eventually(lambda: all(re.search(pattern, log.read_text()) for log in logs), f"all nodes log {pattern}")


def combined(pages, network, _args):
    reader = Reader(pages, network)
    for step in ["zones", "tls", "users", "proxy", "sentinels", "metrics", "backup", "new_machine", "renewal", "restore"]:
        print(step, end=" ", flush=True)
        begun = time.monotonic()
        getattr(reader, step)()
        reader.check_applications()
        print(f"({time.monotonic() - begun:.0f} s)", end=", ", flush=True)
