"""Runs the nodes that the Helm chart renders, as a kubelet would. Usage, as root: pods.py PROGRAM

Each has its own network, and the rendered user, environment, volumes, probes and hook. Only the paths of the volumes
differ, and a hosts file stands in for DNS. All of it happens in private namespaces, with no route to the outside.
"""

import json
import os
import re
import secrets
import shutil
import sys
import tempfile
import uuid
from contextlib import ExitStack
from pathlib import Path

from common import (
    LAYOUTS,
    PATIENCE_S,
    ZONE_FIELD,
    Object,
    eventually,
    expanded,
    named,
    node_container,
    of_kind,
    render,
    run,
    running,
    variables_of,
    volume_files,
)

PROGRAM = "/run/program"
HOSTS = Path("/run/hosts")
# As in deploy/Dockerfile.
IMAGE_VARIABLES = {"QUORATE_CONTAINER": "true"}
# The machine may be busy.
VALUES = "certManager.enabled=true,settings.request_timeout=3s"
HTTP_GET = "import sys, urllib.request; urllib.request.urlopen(sys.argv[1], timeout=5)"


class Cluster:
    """The objects of a release, and their pods."""

    def __init__(self, objects: list[Object], subnet: str, cleanup: ExitStack) -> None:
        self.objects, self.cleanup = objects, cleanup
        self.work = Path(tempfile.mkdtemp(dir="/run"))
        self.work.chmod(0o755)
        self.addresses = (f"{subnet}{number}" for number in range(2, 100))
        self.pods: list[Pod] = []
        # What Kubernetes labels new pods with. Before 1.35, it does not.
        self.zone_label = ""
        self.files = volume_files(objects, PROGRAM, self.work / "certs")

    def start(self, workload: Object, ordinal: int) -> "Pod":
        suffix = ordinal if workload["kind"] == "StatefulSet" else secrets.token_hex(5)
        pod = Pod(self, workload, f"{workload['metadata']['name']}-{suffix}")
        self.pods.append(pod)
        self.publish()
        return pod

    def stop(self, pod: "Pod") -> None:
        pod.handle(pod.container["lifecycle"]["preStop"])
        # Its application may still be running.
        pod.quorate("set", "last", "request")
        pod.process.terminate()
        assert pod.process.wait(PATIENCE_S) == 0
        self.pods.remove(pod)
        self.publish()

    def publish(self) -> None:
        [service] = [found for found in of_kind(self.objects, "Service") if "quic" in str(found["spec"]["ports"])]
        name = "{name}.{namespace}.svc".format(**service["metadata"])
        selected = [pod for pod in self.pods if service["spec"]["selector"].items() <= pod.labels.items()]
        HOSTS.write_text("".join(f"{pod.address} {name}\n" for pod in selected))


class Pod:
    """The node of one pod."""

    def __init__(self, cluster: Cluster, workload: Object, name: str) -> None:
        self.workload, self.name, self.container = workload, name, node_container(workload)
        self.labels = workload["spec"]["template"]["metadata"]["labels"]
        self.address, self.network = next(cluster.addresses), f"pod{secrets.token_hex(4)}"
        self.root = cluster.work / self.network
        self.connect()
        self.mount(cluster.files)
        # Longer than a zone may be, and different only at the end.
        host = f"{'long-' * 12}name.{self.network}"
        fields = {"metadata.name": name, "metadata.uid": str(uuid.uuid4()), "status.podIP": self.address}
        fields |= {"spec.nodeName": host, ZONE_FIELD: cluster.zone_label}
        self.variables = IMAGE_VARIABLES | variables_of(self.container, fields, cluster.files)
        arguments = (self.relocated(expanded(argument, self.variables)) for argument in self.container["args"])
        command = self.inside(PROGRAM, *arguments)
        self.process = cluster.cleanup.enter_context(running(self.root / f"{name}.log", *command))

    def connect(self) -> None:
        run("ip", "netns", "add", self.network)
        run("ip", "link", "add", "name", self.network, "type", "veth", "peer", "name", "eth0", "netns", self.network)
        run("ip", "link", "set", self.network, "master", "pods", "up")
        address = f"{self.address}/64 nodad" if ":" in self.address else f"{self.address}/24"
        commands = f"link set lo up\nlink set eth0 up\naddress add {address} dev eth0\n"
        run("ip", "-netns", self.network, "-batch", "-", stdin=commands)

    def mount(self, files: dict[str, dict[str, str]]) -> None:
        volumes = {volume["name"]: volume for volume in self.workload["spec"]["template"]["spec"]["volumes"]}
        for mount in self.container["volumeMounts"]:
            volume, directory = volumes[mount["name"]], Path(self.relocated(mount["mountPath"]))
            directory.mkdir(parents=True)
            if "emptyDir" in volume:
                directory.chmod(0o777)
                continue
            source = volume.get("secret") or volume["configMap"]
            for name, text in files[source.get("secretName") or source["name"]].items():
                (directory / name).write_text(self.relocated(text))
                (directory / name).chmod(source.get("defaultMode", 0o644))

    def relocated(self, text: str) -> str:
        paths = "|".join(re.escape(mount["mountPath"]) for mount in self.container["volumeMounts"])
        return re.sub(paths, lambda found: f"{self.root}{found[0]}", text)

    def inside(self, *command: str) -> list[str]:
        variables = {"RESOLV_MULTI": "on", "QUORATE_SOCKET": self.relocated("/var/lib/quorate/admin.sock")}
        variables |= {name: self.relocated(value) for name, value in self.variables.items()}
        user = self.container["securityContext"]
        return [
            *("nsenter", f"--net=/run/netns/{self.network}"),
            *("setpriv", f"--reuid={user['runAsUser']}", f"--regid={user['runAsGroup']}", "--clear-groups"),
            *("env", *(f"{name}={value}" for name, value in variables.items())),
            *command,
        ]

    def quorate(self, *arguments: str) -> str:
        return run(*self.inside(PROGRAM, *arguments))

    def handle(self, handler: Object) -> None:
        """Runs a probe or a hook."""
        if "exec" in handler:
            self.quorate(*handler["exec"]["command"][1:])
        else:
            host = f"[{self.address}]" if ":" in self.address else self.address
            url = "http://{host}:{port}{path}".format(host=host, **handler["httpGet"])
            run("nsenter", f"--net=/run/netns/{self.network}", sys.executable, "-c", HTTP_GET, url)

    def probe(self) -> None:
        for probe in ("startupProbe", "readinessProbe", "livenessProbe"):
            self.handle(self.container[probe])


def check(cluster: Cluster) -> None:
    """The pods form one ring, which keeps its data while one pod of each workload is replaced."""
    workloads = of_kind(cluster.objects, "Deployment", "StatefulSet")
    groups = [[cluster.start(workload, n) for n in range(workload["spec"]["replicas"])] for workload in workloads]
    for pod in cluster.pods:
        eventually(pod.probe)
    cluster.pods[0].quorate("set", "key", "value")
    for old, *_ in groups:
        cluster.stop(old)
        eventually(cluster.start(old.workload, 0).probe)
    for pod in cluster.pods:
        assert pod.quorate("get", "key").strip() == "value", pod.name

    def all_are_known() -> None:
        nodes = json.loads(cluster.pods[-1].quorate("ring", "status", "--json"))["nodes"]
        assert {node["id"] for node in nodes} == {pod.name for pod in cluster.pods}, nodes

    eventually(all_are_known)


def check_zones(cluster: Cluster, *, takes_label: bool) -> None:
    """Members start with a zone label, and one more without it."""
    members = named(cluster.objects, "StatefulSet")
    cluster.zone_label = "east"
    labelled = [cluster.start(members, ordinal) for ordinal in range(3)]
    cluster.zone_label = ""
    unlabelled = cluster.start(members, 3)
    for pod in cluster.pods:
        eventually(pod.probe)
    nodes = json.loads(unlabelled.quorate("ring", "status", "--json"))["nodes"]
    zones = {node["id"]: node["zone"] for node in nodes}
    assert zones[unlabelled.name].startswith("long-"), zones
    for pod in labelled:
        assert zones[pod.name].startswith("east" if takes_label else "long-"), zones


def check_exports(cluster: Cluster) -> None:
    """The Jobs of the schedule and those that are created by hand export the keys, also when they overlap."""
    [stateful_set] = of_kind(cluster.objects, "StatefulSet")
    members = [cluster.start(stateful_set, ordinal) for ordinal in range(3)]
    for member in members:
        eventually(member.probe)
    members[0].quorate("set", "key", "value")
    [cron_job] = of_kind(cluster.objects, "CronJob")
    job = cron_job["spec"]["jobTemplate"]

    def export(pod: Pod) -> None:
        file = Path(pod.relocated("/var/lib/quorate/export"))
        eventually(pod.probe)
        pod.quorate("export", str(file))
        assert b"value" in file.read_bytes()

    by_hand = Pod(cluster, job, "backup-now-abcde")
    export(by_hand)
    scheduled = Pod(cluster, job, f"{cron_job['metadata']['name']}-29876543-abcde")
    if scheduled.variables["QUORATE_NODE"] != by_hand.variables["QUORATE_NODE"]:
        export(scheduled)
    # A crash is the harder case for a successor of the same name.
    by_hand.process.kill()
    export(scheduled)
    scheduled.process.terminate()
    assert scheduled.process.wait(PATIENCE_S) == 0
    export(Pod(cluster, job, "x" * 63))


def isolate() -> None:
    """Starts this script again in private namespaces, and prepares them for pods."""
    if sys.argv[2:] != ["--isolated"]:
        os.execvp("unshare", ["unshare", "--net", "--mount", sys.executable, *sys.argv[:2], "--isolated"])
    os.umask(0o022)
    run("mount", "-t", "tmpfs", "tmpfs", "/run")
    shutil.copy(sys.argv[1], PROGRAM)
    HOSTS.touch()
    run("mount", "--bind", HOSTS, "/etc/hosts")
    run("ip", "link", "add", "name", "pods", "up", "type", "bridge")


def main() -> None:
    isolate()
    for number, layout in enumerate(LAYOUTS):
        objects = render(f"layout={layout},{VALUES}")
        for family, subnet in {"IPv4": f"10.244.{number}.", "IPv6": f"fd00:244:{number}::"}.items():
            HOSTS.write_text("")
            with ExitStack() as cleanup:
                check(Cluster(objects, subnet, cleanup))
            print(f"{family}: the pods of the layout `{layout}` serve as one ring", flush=True)
    for number, (version, takes_label) in enumerate({"1.34.0": False, "1.35.0": True}.items()):
        with ExitStack() as cleanup:
            objects = render(VALUES, cluster=version)
            check_zones(Cluster(objects, f"10.245.{number}.", cleanup), takes_label=takes_label)
        print(f"installed on {version}, members {'take' if takes_label else 'ignore'} their zone label", flush=True)
    # The longest name that leaves room for a UID, and the longest of all.
    for number, release in enumerate(("x" * 11, "x" * 44)):
        with ExitStack() as cleanup:
            objects = render(f"{VALUES},export.enabled=true,export.claimName=backups", release=release)
            check_exports(Cluster(objects, f"10.246.{number}.", cleanup))
        print(f"a release name of {len(release)} characters: Jobs of any name export the keys", flush=True)


if __name__ == "__main__":
    main()
