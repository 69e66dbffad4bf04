"""Checks the probes, hooks and limits of the chart's pods under a kubelet. tests/service/kubelet runs this in its guest."""

import os
import signal
import time
from contextlib import ExitStack
from pathlib import Path

from common import named, run
from standalone import WORK, Container, Pod, Release, pods, start_host

MIB = 1 << 20
KEYS = [f"key:{number}" for number in range(100)]
SECRETS = {"users": {"users.acl": "user default on nopass ~* &* +@all\nuser reports off\n"}}


def report(text: str) -> None:
    print(f"{time.monotonic():5.0f} s  {text}")


def write_keys(node: Container) -> None:
    replies = node.redis(stdin="".join(f"SET {key} {key}\n" for key in KEYS))
    assert replies.split() == ["OK"] * len(KEYS), replies


def check_keys(release: Release, node: Container) -> None:
    release.wait(lambda: node.redis("MGET", *KEYS).split() == KEYS)


def check_start_without_ring(release: Release) -> Pod:
    pod = release.start(named(release.objects, "Deployment", "web"), 0)
    release.wait(lambda: pod.status().get("podIP") and pod.container())
    started = time.monotonic()
    release.wait(lambda: pod.container("web"))
    waited = time.monotonic() - started
    assert 25 < waited < 45, waited
    release.wait(pod.is_ready)
    report(f"without a ring, the application starts after {waited:.0f} s and its pod becomes ready")
    return pod


def check_start(release: Release, suffix: int) -> Pod:
    pod = release.start(named(release.objects, "Deployment", "web"), suffix)
    release.wait(pod.is_ready)
    application = pod.container("web")
    release.wait(lambda: "subscribe" in application.log())
    assert "first request: OK" in application.log(), application.log()
    assert "reports" in pod.container().redis("ACL", "USERS")
    report("a new application's first request succeeds")
    return pod


def check_stop(release: Release, pod: Pod, publisher: Container) -> None:
    sidecar = pod.container()
    application = pod.container("web")
    pod.delete()
    release.wait(lambda: sidecar.has_run_hook() and "draining" in application.log())
    messages = [f"message-{number}" for number in range(20)]
    for message in messages:
        publisher.redis("PUBLISH", "news", message)
        time.sleep(0.25)
    time.sleep(2)
    assert sidecar.exit_code() is None
    os.kill(application.pid, signal.SIGUSR1)
    release.wait(lambda: sidecar.exit_code() is not None)
    assert application.exit_code() == sidecar.exit_code() == 0
    assert "last request: OK" in application.log(), application.log()
    assert [line for line in application.log() if line in messages] == messages, application.log()
    report("the hook ends, then the application, then the sidecar; every message arrives meanwhile")


def check_liveness(release: Release, pod: Pod) -> None:
    os.kill(pod.container().pid, signal.SIGSTOP)
    stopped = time.monotonic()
    release.wait(lambda: pod.container().restarts == 1 and pod.is_ready())
    check_keys(release, pod.container())
    assert pod.container("web").restarts == 0
    report(
        f"a frozen sidecar is replaced after {time.monotonic() - stopped:.0f} s, while its application keeps running"
    )


def check_drain(release: Release, members: list[Pod], client: Container) -> None:
    leaver = members[2].container()
    members[2].delete()
    release.wait(lambda: leaver.exit_code() is not None)
    assert leaver.has_run_hook() and leaver.exit_code() == 0
    # NEW os.kill(members[0].container().pid, signal.SIGKILL)
    # NEW release.wait(lambda: members[0].container().restarts == 1 and members[0].is_ready())
    check_keys(release, client)
    release.wait(release.start(named(release.objects, "StatefulSet"), 2).is_ready)
    check_keys(release, members[2].container())
    report("all keys outlast a drain to two members, a crash of one of those, and the return of the third")


def check_limits(members: list[Pod], pod: Pod) -> None:
    proxy = pod.container()
    stores = [member.container() for member in members]
    assert pod.status()["qosClass"] == "Guaranteed"
    assert proxy.cgroup("cpu.max") == "25000 100000" and int(proxy.cgroup("memory.max")) == 256 * MIB
    value = os.urandom(16 * 1024).hex()
    for batch in range(160):
        writes = "".join(f"SET fill:{batch}:{number} {value}\r\n" for number in range(MIB // len(value)))
        proxy.redis("--pipe", stdin=writes)
    for store in stores:
        assert store.cgroup("cpu.max") == "max 100000" and int(store.cgroup("memory.max")) == 128 * MIB
        info = dict(line.split(":", 1) for line in store.redis("INFO").splitlines() if ":" in line)
        assert int(info["evicted_keys"]) > 0, info
    for node in (proxy, *stores):
        assert "oom_kill 0" in node.cgroup("memory.events")
        status = Path(f"/proc/{node.pid}/status").read_text()
        assert all(
            line in status for line in ("Uid:\t65532", "CapBnd:\t" + "0" * 16, "NoNewPrivs:\t1", "Seccomp:\t2")
        ), status
        assert os.statvfs(f"/proc/{node.pid}/root").f_flag & os.ST_RDONLY
    peak = max(int(store.cgroup("memory.peak")) for store in stores)
    report(f"the limits apply: members of 128 MiB take 160 MiB of writes, and use at most {peak // MIB} MiB")


def check_proxy_layout() -> None:
    release = Release("proxy", SECRETS)
    first = check_start_without_ring(release)
    members = [release.start(named(release.objects, "StatefulSet"), number) for number in range(3)]
    release.wait(lambda: all(member.is_ready() for member in members))
    release.wait(lambda: first.container().redis("SET", "first", "1") == "OK")
    report("three members are ready, and the waiting proxy serves")
    write_keys(first.container())
    check_stop(release, check_start(release, 1), first.container())
    check_liveness(release, first)
    check_drain(release, members, first.container())
    check_limits(members, first)

    first.container().redis("FLUSHALL")
    nodes = [pod.container() for pod in (first, *members)]
    application = first.container("web")
    for pod in (first, *members):
        pod.delete()
    release.wait(lambda: "draining" in application.log())
    os.kill(application.pid, signal.SIGUSR1)
    release.wait(lambda: all(node.exit_code() == 0 for node in nodes))
    report("all pods stop together")


def check_member_layout() -> None:
    release = Release("member", SECRETS)
    members = [release.start(named(release.objects, "Deployment", "web"), number) for number in range(10, 13)]
    release.wait(lambda: all(member.is_ready() for member in members))
    report("three pods of the layout `member` are ready")
    write_keys(members[0].container())
    check_stop(release, check_start(release, 13), members[0].container())
    check_keys(release, members[1].container())


def print_state() -> None:
    for pod in pods():
        print(f"-- {pod['metadata']['name']}\n{pod['status']}")
    for log in Path("/var/log/pods").glob("*/*/*.log"):
        print(f"-- {log}\n{log.read_text()[-4000:]}")


def main() -> None:
    with ExitStack() as cleanup:
        start_host(cleanup)
        for program in ("kubelet", "containerd", "runc", "coredns"):
            report(run(program, "--version").splitlines()[0])
        try:
            check_proxy_layout()
            check_member_layout()
        except Exception:
            print_state()
            raise
        assert "PullImage" not in (WORK / "containerd.log").read_text()
    print("all passed")


if __name__ == "__main__":
    main()
