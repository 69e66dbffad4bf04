"""Runs the Jobs of the Helm chart, and `kubectl exec` of an import, on real nodes. Usage, as root: jobs.py PROGRAM

The nodes run as in pods.py. Each command runs with its rendered arguments, user and volumes, under a read-only root.
"""

import re
from collections import defaultdict
from contextlib import ExitStack
from pathlib import Path

from common import (
    CommandFailed,
    Object,
    eventually,
    named,
    render,
    run,
    running,
    volume_files,
)
from container import Container, Mount, await_value, new_directory
from pods import PROGRAM, VALUES, Cluster, Pod, isolate

SOURCE_ADDRESS = "10.247.0.1"
INSTALLED = f"{VALUES},aclSecret=users,export.enabled=true,export.claimName=backups"
IMPORT = (
    f"import.source=rediss://{SOURCE_ADDRESS}:6379,import.sourcePasswordSecret=source,import.sourceCaSecret=source-ca,"
    "import.passwordSecret=login,import.extraArgs={--user=mover,--match=old:*}"
)
SECRETS = {
    "users": {"users.acl": "user default on nopass ~* &* +@all\nuser mover on >ring-password ~* &* +@all\n"},
    "login": {"password": "ring-password"},
    "source": {"password": "source-password"},
}


class Source:
    """A Redis with TLS and a password, on the pods' network."""

    def __init__(self, cleanup: ExitStack) -> None:
        work = new_directory(0o700)
        self.socket, self.certificate, key = work / "socket", work / "cert.pem", work / "key.pem"
        run("ip", "address", "add", f"{SOURCE_ADDRESS}/24", "dev", "pods")
        run(
            *("openssl", "req", "-x509", "-newkey=ed25519", "-nodes", "-subj=/CN=source"),
            *("-addext=basicConstraints=CA:FALSE", f"-addext=subjectAltName=IP:{SOURCE_ADDRESS}"),
            *("-keyout", key, "-out", self.certificate),
        )
        server: list[str | Path] = ["redis-server", "--dir", work, "--port", "0", "--unixsocket", self.socket]
        server += ["--requirepass", SECRETS["source"]["password"], "--repl-diskless-sync-delay", "0"]
        server += ["--tls-port", "6379", "--tls-cert-file", self.certificate, "--tls-key-file", key]
        cleanup.enter_context(running(work / "redis.log", *server, "--tls-auth-clients", "no"))

    def set(self, key: str, value: str) -> None:
        login = ("-s", str(self.socket), "-a", SECRETS["source"]["password"])
        await_value(lambda: run("redis-cli", *login, "set", key, value), "OK")


class Release:
    """An installed chart with running members."""

    def __init__(self, cleanup: ExitStack) -> None:
        self.cluster = Cluster(render(INSTALLED), "10.247.0.", cleanup)
        self.cluster.files |= SECRETS
        self.claims: dict[str, Path] = defaultdict(lambda: new_directory(0o777))
        self.members = [self.cluster.start(named(self.cluster.objects, "StatefulSet"), n) for n in range(3)]
        for member in self.members:
            eventually(member.probe)

    def upgrade(self, values: str) -> None:
        """These values must restart no member, and start no Job."""
        objects = render(f"{INSTALLED},{values}")
        assert named(objects, "StatefulSet") == self.members[0].workload
        assert all(found["kind"] != "Job" for found in objects)
        self.cluster.objects = objects
        self.cluster.files |= volume_files(objects, PROGRAM, self.cluster.work / "certs")

    def create_job(self, name: str) -> tuple[Container, Object]:
        """Starts the proxy of a Job from a CronJob. Returns the other container, and its specification."""
        job = named(self.cluster.objects, "CronJob", f"{name}-quorate-cache")["spec"]["jobTemplate"]
        pod = Pod(self.cluster, job, f"{name}-abcde")
        eventually(lambda: pod.handle(pod.container["startupProbe"]))
        [main] = job["spec"]["template"]["spec"]["containers"]
        return self.container(pod, main), main

    def run_job(self, name: str) -> str:
        container, specification = self.create_job(name)
        return container.run(*specification["args"])

    def container(self, pod: Pod, specification: Object) -> Container:
        volumes = {volume["name"]: volume for volume in pod.workload["spec"]["template"]["spec"]["volumes"]}
        mounts = [
            Mount(self.directory(volumes[mount["name"]]), mount["mountPath"], mount.get("readOnly", False))
            for mount in specification["volumeMounts"]
        ]
        context = specification["securityContext"]
        assert context["readOnlyRootFilesystem"]
        variables = pod.variables if specification is pod.container else {}
        return Container(mounts, "{runAsUser}:{runAsGroup}".format(**context), variables, pod.network)

    def directory(self, volume: Object) -> Path:
        if "persistentVolumeClaim" in volume:
            return self.claims[volume["persistentVolumeClaim"]["claimName"]]
        if "emptyDir" in volume:
            assert "medium" not in volume["emptyDir"], "temporary files would count as memory"
            return new_directory(0o777)
        directory, source = new_directory(0o755), volume.get("secret") or volume["configMap"]
        for name, text in self.cluster.files[source.get("secretName") or source["name"]].items():
            (directory / name).write_text(text)
            (directory / name).chmod(source.get("defaultMode", 0o644))
        return directory

    def quorate(self, *arguments: str) -> str:
        return self.members[0].quorate(*arguments).strip()


def check_exec(release: Release) -> None:
    member = release.container(release.members[0], release.members[0].container)
    release.quorate("set", "piped", "before")
    exported = member.run("export", "-")
    release.quorate("set", "piped", "after")
    # Text mode has turned the ends of its lines into "\n".
    member.run("import", "-", stdin=exported.replace("\n", "\r\n"))
    assert release.quorate("get", "piped") == "before"


def check_import(release: Release, source: Source) -> None:
    source.set("old:key", "copied")
    source.set("other", "left out")
    release.upgrade(IMPORT)
    assert "imported 1 keys" in release.run_job("import")
    assert release.quorate("get", "old:key") == "copied"


def check_follow(release: Release, source: Source) -> None:
    def write() -> None:
        await_value(lambda: release.quorate("get", "old:key"), "in the snapshot")
        source.set("old:key", "followed")

    source.set("old:key", "in the snapshot")
    release.upgrade(f"{IMPORT},import.follow=true")
    container, specification = release.create_job("import")
    assert specification["stdin"] and specification["tty"], "`kubectl attach` could not send Ctrl-C"
    container.run_until_ctrl_c(specification["args"], write)
    assert release.quorate("get", "old:key") == "followed"


def check_verify(release: Release, source: Source) -> None:
    source.set("old:key", "changed")
    try:
        release.run_job("verify")
    except CommandFailed as error:
        assert "old:key" in str(error), error
    else:
        raise AssertionError("the Job succeeds although a key differs")
    release.upgrade(f"{IMPORT},import.verifyArgs={{--repair}}")
    release.run_job("verify")
    assert release.quorate("get", "old:key") == "changed"


def check_restore(release: Release) -> None:
    release.quorate("set", "saved", "last night")
    [file] = re.findall(r"keys to (\S+)", release.run_job("export"))
    release.quorate("set", "saved", "today")
    release.upgrade(f"restore.file={file},restore.passwordSecret=login,restore.extraArgs={{--user=mover}}")
    release.run_job("restore")
    assert release.quorate("get", "saved") == "last night"


def main() -> None:
    isolate()
    with ExitStack() as cleanup:
        source, release = Source(cleanup), Release(cleanup)
        release.cluster.files["source-ca"] = {"ca.crt": source.certificate.read_text()}
        check_exec(release)
        check_restore(release)
        print("a member's container imports from a pipe, and a Job restores a backup of the CronJob", flush=True)
        check_import(release, source)
        check_follow(release, source)
        print("a Job imports from Redis, also until Ctrl-C", flush=True)
        check_verify(release, source)
        print("a Job finds a difference, and repairs it", flush=True)


if __name__ == "__main__":
    main()
