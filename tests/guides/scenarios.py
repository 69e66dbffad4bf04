"""One function for each guide, named like its page. It plays a reader who follows that guide, and checks the results."""

import json
import os
import re
import signal
import sys

from machines import eventually
from pages import ROOT, assert_shows
from service import Service

MEMBERS = {"cache-1": "10.0.0.5", "cache-2": "10.0.0.6", "cache-3": "10.0.0.7"}
HOSTS = {"old-cache": "10.0.2.1", "shard-1": "10.0.2.2", "shard-2": "10.0.2.3"}
INIT = f"quorate init {' '.join(f'{name}={address}' for name, address in MEMBERS.items())}"


def distribute(network, admin, members=MEMBERS):
    """Gives each member a machine with its bundle."""
    machines = {name: network.machine(address) for name, address in members.items()}
    for name, address in members.items():
        admin.run(f"scp -rp quorate-cluster/{name} {address}:")
    return machines


def start(machines):
    nodes = {name: machine.start(f"quorate run {name}") for name, machine in machines.items()}
    for name, machine in machines.items():
        machine.until(f"quorate health --ready --config {name}")
    return nodes


def dev_with(machine, *blocks, options=""):
    """A test cluster with the settings of these blocks. Of two values for a key, it gets the later one."""
    lines = (line.partition("  #")[0] for block in blocks for line in block.text.splitlines())
    settings = {key.strip(): value.strip() for key, value in (line.split("=", 1) for line in lines)}
    for block in blocks:
        check_settings(machine, block)
    lists = {key: ",".join(value) if isinstance(value := json.loads(text), list) else value for key, text in settings.items()}
    return machine.dev(options + "".join(f" --set '{key}={value}'" for key, value in lists.items()))


def check_settings(machine, block):
    machine.run(f"rm -rf checked && {INIT} --dir checked")
    machine.configure("checked/cache-1", block.text)
    machine.run("quorate config check checked/cache-1")


def kill_dev_nodes(machine, *numbers):
    nodes = json.loads((machine.home / "quorate-dev/cluster.json").read_text())["nodes"]
    for number in numbers:
        os.kill(nodes[number]["pid"], signal.SIGKILL)


def clients(page, network, _args):
    admin = network.machine()
    python, node = page.under("Timeouts and retries")
    settings, sentinel = page.under("Use another node when yours is down")
    admin.run(INIT)
    machines = distribute(network, admin)
    own, nodes = machines["cache-1"], start(machines)
    (own.home / "node_modules").symlink_to(ROOT / "target/clients/node_modules")
    write_twice = 'cache.set("python", 1)\nprint("connected")\ninput()\nassert cache.get("python") == b"1"\n'
    own.write("client.mjs", node.text + NODE_WRITES_TWICE)
    programs = [own.python(python.text + write_twice), own.start("node client.mjs")]
    for program in programs:
        program.wait_for("connected")
    nodes["cache-1"].interrupt()
    for program in programs:
        print(file=program.process.stdin, flush=True)
    nodes |= start({"cache-1": own})
    for program in programs:
        program.finish()

    for name, machine in machines.items():
        nodes[name].kill()
        machine.configure(name, settings.text.replace(own.address, machine.address))
    nodes = start(machines)
    eventually(lambda: "10.0.0.7" in own.run("redis-cli -h 10.0.0.5 -p 26379 sentinel replicas mymaster"), "it lists others")
    program = own.python(sentinel.text + OUTLIVE_THE_NODE).wait_for("connected")
    nodes["cache-1"].kill()
    program.finish()


NODE_WRITES_TWICE = """
await cache.set("node", 1);
console.log("connected");
await new Promise((resume) => process.stdin.once("data", resume));
process.exit((await cache.get("node")) === "1" ? 0 : 1);
"""
OUTLIVE_THE_NODE = """
import contextlib, sys
cache.set("kept", 1)
assert cache.connection_pool.master_address == nodes[0][:1] + (7379,)
print("connected")
sys.stdin.read()
with contextlib.suppress(redis.ConnectionError):
    cache.get("kept")
assert cache.get("kept") == b"1"
"""


def cluster(page, network, _args):
    """A single machine becomes a cluster with zones, which then gets proxies of both kinds."""
    admin = network.machine()
    check_settings(admin, *page.under("What is kept"))
    [init], [zones], [mistakes] = map(page.under, ["Start a cluster", "Spread it over zones", "Change settings"])
    admin.write("bad.toml", '# Two mistakes.\nresp_lisen = "127.0.0.1:7379"\nn = 3\nr = 4\n')
    admin.follow(mistakes, code=78)
    admin.follow(init)
    admin.run("rm -r quorate-cluster")
    admin.follow(zones)
    machines = distribute(network, admin)
    first, service = machines["cache-1"], Service(machines["cache-1"])
    single, grow = page.under("Begin with one machine")
    service.follow(single)
    first.run("redis-cli -p 7379 set greeting hello")
    service.follow_line("sudo systemctl stop quorate")
    service.follow_line("sudo systemctl start quorate")
    for name in ["cache-2", "cache-3"]:
        machines[name].start(f"quorate run {name}")
    service.follow(grow)
    assert machines["cache-3"].run("redis-cli -p 7379 get greeting") == "hello"
    assert [node["zone"] for node in json.loads(service.ask("ring status --json"))["nodes"]] == ["a", "b", "c"]

    named, certificate, settings, shared = page.under("Add proxies")
    app, web = network.machine("10.0.1.5"), network.machine("10.0.1.6")
    write, copy, run, check = (line for line, _ in named.commands())
    admin.run(f"{write} && {copy}")
    app.start(run)
    app.until(check)
    admin.follow(certificate, prefix="cd quorate-cluster && ")
    admin.run(f"cp -p quorate-cluster/certs/{{ca.pem,web-.pem,web-.key}} {web.home}")
    web.write("proxy.toml", settings.text)
    run, check = (line for line, _ in shared.commands())
    web.start(run)
    web.until(check)
    assert json.loads(web.attempt("quorate doctor --json")[1])["self"] == "web-1"
    assert [proxy.run("redis-cli -p 7379 get greeting") for proxy in (app, web)] == ["hello"] * 2


def coming_from_redis(page, network, _args):
    machine = network.machine()
    old = network.machine(HOSTS["old-cache"]).redis("--databases 17")
    machine.dev()
    old.run("redis-cli -n 16 set archive 1 && redis-cli set greeting hello")
    [block] = page.under("Import")
    machine.follow(block)

    old.run("redis-cli -n 16 del archive")
    for redis_cli in "redis-cli -h old-cache", "redis-cli -p 7379":
        machine.run(redis_cli, "xadd jobs 1 job a\nxgroup create jobs workers 0\nxreadgroup group workers w streams jobs >\n")
    machine.run("redis-cli -p 7379", "xack jobs workers 1\nset session:17 old\n")
    [block] = page.under("Verify")
    machine.follow(block, code=1)
    machine.run(page.quoted("quorate verify URL").replace("URL", "redis://old-cache"))
    machine.run("quorate verify redis://old-cache")

    for name in ["shard-1", "shard-2"]:
        shard = network.machine(HOSTS[name]).redis("--cluster-enabled yes")
        shard.run("redis-cli cluster addslotsrange 0 16383")
        shard.until(f"redis-cli -e set {name} there")
    [block] = page.under("Import from shard files or a backup")
    machine.follow(block)

    [[(line, _)]] = (block.commands() for block in page.under("Move in while Redis is in use"))
    follower = machine.start(line).wait_for("following")
    old.run("redis-cli set late write")
    follower.interrupt()
    keys, values = "greeting shard-1 shard-2 late", ["hello", "there", "there", "write"]
    assert machine.run(f"redis-cli -p 7380 mget {keys}").split() == values

    machine.redis()
    # combined.py uses the backups' login.
    [export], [backups, _user, _login] = page.under("Export"), page.under("Regular backups")
    machine.follow(export)
    assert machine.run(f"redis-cli mget {keys}").split() == values
    machine.follow(backups)
    assert (machine.home / "backups/last-success.prom").exists()


def commands(page, network, _args):
    machine = network.machine()
    [locks], [streams] = page.under("Counters and locks"), page.under("Streams")
    dev_with(machine)
    assert machine.run("redis-cli -p 7379", locks.text).split() == ["1", "OK", "1"]
    entry, *replies = machine.run("redis-cli -p 7380", streams.text).split()
    # The ID in the guide is an example, so nothing is acknowledged.
    assert replies == ["OK", "events", entry, "kind", "signup", "0"]
    [places] = page.under("Places")
    added, *found = machine.run("redis-cli -p 7381", places.text).split()
    assert added == "2" and found[::2] == ["berlin", "munich"]


def caching(page, network, _args):
    machine = network.machine()
    dev_with(machine, *page.under("Local reads"))
    [block] = page.under("Client-side caching")
    machine.run("redis-cli -p 7380 set user:1 Ada")
    machine.python(f'{block.text}assert client.get("user:1") == b"Ada" and client.get_cache().size == 1').finish()


def consistency(page, network, _args):
    machine = network.machine()
    dev_with(machine, *page.under("Without a majority"), *page.under("Mergeable values"))
    machine.run("redis-cli -p 7379 set cart:1 eggs && redis-cli -p 7380 set cart:1 milk")
    assert {"eggs", "milk"} < set(machine.run("redis-cli -p 7381 quorate sget cart:1").split())


def security(page, network, _args):
    admin = network.machine()
    admin.run(INIT)
    machines = distribute(network, admin)
    first, second = machines["cache-1"], machines["cache-2"]
    # combined.py installs the files of services, here and below.
    files, _install, settings, ping = page.under("A password with TLS")
    first.follow(files, "secret\n")
    first.run("cp -p resp.* cache-1")
    first.configure("cache-1", settings.text)
    [users] = page.under("Users")
    second.write("cache-2/users.acl", users.text)
    second.configure("cache-2", 'acl_file = "users.acl"\n')
    start(machines)
    assert first.follow(ping, "secret\n").endswith("PONG")
    shop = "redis-cli --no-auth-warning -u redis://shop:new-password@127.0.0.1:7379"
    assert second.run(f"{shop} set shop:1 x") == "OK" and "NOPERM" in second.run(f"{shop} set prices:1 x")

    [issue], [renew, _], [revoke, _] = map(page.under, ["Certificates", "Renew", "Revoke"])
    assert "ops" in admin.follow(issue, prefix="cd quorate-cluster && ")
    before = (first.home / "cache-1/node.pem").read_text()
    admin.follow(renew, prefix="cd quorate-cluster && ")
    assert (first.home / "cache-1/node.pem").read_text() != before
    admin.follow(revoke, prefix="cd quorate-cluster && ")
    admin.run("scp -p quorate-cluster/certs/ca.crl 10.0.0.6:cache-2/")
    eventually(lambda: "cache-3" in second.attempt("quorate doctor --config cache-2 | grep PROBLEM")[1], "cache-3 is shut out")


def troubleshooting(page, network, _args):
    machine = network.machine()
    [doctor], [removal], [settings] = map(page.under, ["Find the cause", "A majority is lost", "Carry on after losses"])
    check_settings(machine, settings)
    machine.dev("--nodes 5")
    kill_dev_nodes(machine, 4)
    machine.until("quorate ring status | grep 'node-4 *down'")
    machine.follow(doctor, code=1)
    kill_dev_nodes(machine, 3)
    machine.until("quorate ring status | grep 'node-3 *down'")
    machine.follow(removal)


def upgrades(page, network, _args):
    machine = network.machine()
    machine.run("quorate init --dir . --set n=1 solo=127.0.0.1")
    _socket_unit, take_over = page.under("Keep clients connected")
    node = start({"solo": machine})["solo"]
    machine.run("redis-cli -p 7379 set greeting hello")
    node.interrupt()
    node = start({"solo": machine})["solo"]
    [(line, _)] = take_over.commands()
    machine.start(f"env --chdir solo {line}")
    node.finish()
    assert machine.run("redis-cli -p 7379 get greeting") == "hello"


def monitoring(page, network, _args):
    machine = network.machine()
    # combined.py runs the job.
    settings, _job = page.under("Alerts")
    check_settings(machine, settings)
    machine.dev()
    [screen] = page.under("Hot and large keys")
    titles = re.findall(r"^(?:dev via|Nodes|Hottest keys|Largest keys)", screen.text, re.MULTILINE)
    assert len(titles) == 4
    assert_shows(machine.run("quorate top"), "\n".join(titles))


def container(_pages, network, _args):
    """Both ports that the guide publishes answer, also if arguments replace the command of the image."""
    inside, outside = network.machine("10.0.0.5"), network.machine()
    assert "QUORATE_RESP_PASSWORD=" in inside.attempt("env QUORATE_CONTAINER=true quorate run 2>&1")[1]
    inside.start("env QUORATE_CONTAINER=true QUORATE_RESP_PASSWORD=secret quorate run --set max_memory=256MiB").wait_for("\nready\n")
    assert "NOAUTH" in outside.run("redis-cli -h 10.0.0.5 -p 7379 incr visits")
    assert outside.run("redis-cli -h 10.0.0.5 -p 7379 --no-auth-warning --pass secret incr visits") == "1"
    assert "One node is up" in outside.fetch("http://10.0.0.5:7579/", login="default:secret")


def benchmarks(page, network, _args):
    machine = network.machine().redis()
    machine.dev()
    machine.write("keys.txt", "a\nb\na\n")
    [block] = page.under("Measure your own cluster")
    for line, _ in block.commands():
        # A test build is too slow for the usual amounts, and the figures do not matter here.
        amounts = "" if "--trace" in line else " --keys 100 --duration 200ms --warmup 0s"
        assert "p99" in machine.run(line + amounts)


def rust_client(page, network, args):
    source = (ROOT / "tests/processes/setup/guides.rs").read_text().split()

    def run(machine, heading, block):
        assert " ".join(block.text.split()) in " ".join(source), f"copy the block under {heading} to guides.rs"
        if not args.rust:
            return print(f"without --rust, the block under {heading} is not run", file=sys.stderr)
        assert "1 passed" in machine.run(f"GUIDE_HEADING='{heading}' {args.rust} --ignored setup::guides::the_blocks")

    admin = network.machine("10.0.0.2")
    # tests/packaged/run builds a program with the dependency.
    [_dependency, native], [embedded] = page.under("Native client"), page.under("Embedded node")
    cluster = admin.dev()
    run(admin, "Native client", native)
    cluster.kill()
    members = {"a": "10.0.0.1", "b": "10.0.0.3", "c": "10.0.0.4"}
    admin.run("quorate init a=10.0.0.1 b=10.0.0.3 c=10.0.0.4 && ln -s quorate-cluster/certs && quorate certs issue --node app-1")
    start(distribute(network, admin, members))
    run(admin, "Embedded node", embedded)
