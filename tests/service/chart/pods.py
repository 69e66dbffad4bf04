"""Runs the nodes that the Helm chart renders, as a kubelet would. Usage, as root: pods.py PROGRAM

Each has its own network, and the rendered user, environment, volumes, probes and hook. Only the paths of the volumes
differ, and a hosts file stands in for DNS. All of it happens in private namespaces, with no route to the outside.
"""

import json
import os
import secrets
import shutil
import sys
import tempfile
from contextlib import ExitStack
from pathlib import Path

from common import (
    LAYOUTS,
    PATIENCE_S,
    Object,
    eventually,
    named,
    node_container,
    of_kind,
    render,
    run,
    running,
    volume_files,
)

PROGRAM = "/run/program"
HOSTS = Path("/run/hosts")
HTTP_GET = "import sys, urllib.request; urllib.request.urlopen(sys.argv[1], timeout=5)"


class Cluster:
    """The objects of a release, and their pods."""

    def __init__(self, objects: list[Object], subnet: str, cleanup: ExitStack) -> None:
        self.objects, self.cleanup = objects, cleanup
        self.work = Path(tempfile.mkdtemp(dir="/run"))
        self.work.chmod(0o755)
        self.addresses = (f"{subnet}{number}" for number in range(2, 100))
        self.pods: list[Pod] = []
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
        service = named(self.objects, "Service")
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
        command = self.inside(PROGRAM, *map(self.relocated, self.container["args"]))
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
        for mount in self.container["volumeMounts"]:
            text = text.replace(mount["mountPath"], f"{self.root}{mount['mountPath']}")
        return text

    def inside(self, *command: str) -> list[str]:
        # Longer than a zone may be, and different only at the end.
        host = f"{'long-' * 12}name.{self.network}"
        fields = {"metadata.name": self.name, "status.podIP": self.address, "spec.nodeName": host}
        # As in a cluster that does not label its pods.
        fields["metadata.labels['topology.kubernetes.io/zone']"] = ""
        variables = {"RESOLV_MULTI": "on", "QUORATE_SOCKET": self.relocated("/var/lib/quorate/admin.sock")}
        for variable in self.container["env"]:
            value = variable.get("value") or fields[variable["valueFrom"]["fieldRef"]["fieldPath"]]
            for name, earlier in variables.items():
                value = value.replace(f"$({name})", earlier)
            variables[variable["name"]] = value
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
        # The machine may be busy.
        objects = render(f"layout={layout},certManager.enabled=true,settings.request_timeout=3s")
        for family, subnet in {"IPv4": f"10.244.{number}.", "IPv6": f"fd00:244:{number}::"}.items():
            HOSTS.write_text("")
            with ExitStack() as cleanup:
                check(Cluster(objects, subnet, cleanup))
            print(f"{family}: the pods of the layout `{layout}` serve as one ring", flush=True)


if __name__ == "__main__":
    main()
