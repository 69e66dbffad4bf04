"""A standalone kubelet with containerd and CoreDNS. It takes over the machine: only for the guest of tests/service/kubelet."""

import copy
import json
import os
import re
import time
import urllib.request
from collections.abc import Callable
from contextlib import ExitStack
from pathlib import Path

import yaml
from common import (
    Object,
    eventually,
    imported_variables,
    named,
    node_container,
    run,
    running,
    volume_files,
)

HOST = "host"
GATEWAY = "10.244.0.1"
WORK = Path("/run/standalone")
MANIFESTS = WORK / "manifests"
KUBELET = {
    "apiVersion": "kubelet.config.k8s.io/v1beta1",
    "kind": "KubeletConfiguration",
    "staticPodPath": str(MANIFESTS),
    "enableServer": False,
    "address": "127.0.0.1",
    "readOnlyPort": 10255,
    "authentication": {"webhook": {"enabled": False}},
    "authorization": {"mode": "AlwaysAllow"},
    "clusterDNS": [GATEWAY],
    "clusterDomain": "cluster.local",
    "makeIPTablesUtilChains": False,
}
NETWORK = {
    "cniVersion": "0.4.0",
    "name": "pods",
    "plugins": [{"type": "bridge", "bridge": "pods", "ipam": {"type": "host-local", "subnet": "10.244.0.0/24"}}],
}
CONTAINERD = f"""
version = 2
[plugins."io.containerd.grpc.v1.cri"]
sandbox_image = "localhost/tools:test"
disable_apparmor = true
cni = {{bin_dir = "/usr/lib/cni", conf_dir = "{WORK}"}}
"""
COREDNS = f"""
cluster.local {{
    bind {GATEWAY}
    cache 30
    file {WORK}/zone {{
        reload 1s
    }}
}}
"""


class Release:
    """The rendered objects of a layout. Stands in for the controllers, which start pods and list them in DNS."""

    def __init__(self, layout: str, secrets: dict[str, dict[str, str]]) -> None:
        self.objects = [found for found in yaml.safe_load_all(Path(f"{layout}.yaml").read_text()) if found]
        self.work = WORK / layout
        self.files = volume_files(self.objects, "quorate", self.work / "certs") | secrets

    def start(self, workload: Object, suffix: int) -> "Pod":
        name = f"{workload['metadata']['name']}-{suffix}"
        manifest = {"apiVersion": "v1", "kind": "Pod"} | copy.deepcopy(workload["spec"]["template"])
        # The kubelet would derive the same UID for a pod and its replacement.
        manifest["metadata"] |= {"name": name, "namespace": "shop", "uid": os.urandom(16).hex()}
        manifest["spec"]["volumes"] = [self.on_host(volume) for volume in manifest["spec"]["volumes"]]
        # A static pod cannot read variables from a ConfigMap.
        node = node_container({"spec": {"template": manifest}})
        node["env"][:0] = [{"name": key, "value": value} for key, value in imported_variables(node, self.files).items()]
        node.pop("envFrom", None)
        (WORK / name).write_text(json.dumps(manifest))
        (WORK / name).rename(MANIFESTS / name)
        return Pod(name)

    def wait(self, condition: Callable[[], object]) -> None:
        """Keeps DNS up to date until the condition is true."""
        selector = named(self.objects, "Service")["spec"]["selector"].items()

        def attempt() -> None:
            selected = [pod["status"] for pod in pods() if selector <= pod["metadata"]["labels"].items()]
            publish([status["podIP"] for status in selected if "podIP" in status])
            assert condition()

        eventually(attempt)

    def on_host(self, volume: Object) -> Object:
        """A static pod cannot mount a ConfigMap or a Secret, so a directory with the same files and modes replaces it."""
        if "emptyDir" in volume:
            return volume
        source = volume.get("secret") or volume["configMap"]
        directory = self.work / (source.get("secretName") or source["name"])
        if not directory.exists():
            directory.mkdir()
            for name, text in self.files[directory.name].items():
                (directory / name).write_text(text)
                (directory / name).chmod(source.get("defaultMode", 0o644))
        return {"name": volume["name"], "hostPath": {"path": str(directory)}}


class Pod:
    """A static pod."""

    def __init__(self, name: str) -> None:
        self.manifest = MANIFESTS / name
        self.name = f"{name}-{HOST}"

    def delete(self) -> None:
        self.manifest.unlink()

    def status(self) -> Object:
        return next((pod["status"] for pod in pods() if pod["metadata"]["name"] == self.name), {})

    def is_ready(self) -> bool:
        return any(
            found["type"] == "Ready" and found["status"] == "True" for found in self.status().get("conditions", [])
        )

    def container(self, name: str = "quorate") -> "Container":
        status = self.status()
        containers = status.get("initContainerStatuses", []) + status["containerStatuses"]
        [container] = [found for found in containers if found["name"] == name]
        assert "running" in container["state"], container
        return Container(container)


class Container:
    """One run of a container, which can still be examined when its pod is deleted."""

    def __init__(self, status: Object) -> None:
        self.id = status["containerID"].removeprefix("containerd://")
        self.restarts = int(status["restartCount"])
        try:
            self.pid = int(
                Path("/run/containerd/io.containerd.runtime.v2.task/k8s.io", self.id, "init.pid").read_text()
            )
        except FileNotFoundError:
            raise AssertionError(f"it has ended: {status}") from None
        self.log_file = Path("/var/log", self.id)
        if not self.log_file.exists():
            self.log_file.hardlink_to(next(Path("/var/log/containers").glob(f"*-{self.id}.log")).resolve())

    def run(self, *command: str, stdin: str = "") -> str:
        """Runs a program of the host in the pod's network."""
        return run("nsenter", f"--target={self.pid}", "--net", *command, stdin=stdin).strip()

    def redis(self, *arguments: str, stdin: str = "") -> str:
        return self.run("redis-cli", "-p", "7379", *arguments, stdin=stdin)

    def log(self) -> list[str]:
        return [line.split(" ", 3)[3] for line in self.log_file.read_text().splitlines()]

    def cgroup(self, file: str) -> str:
        group = Path(f"/proc/{self.pid}/cgroup").read_text().strip().removeprefix("0::/")
        return Path("/sys/fs/cgroup", group, file).read_text().strip()

    def has_run_hook(self) -> bool:
        log = (WORK / "kubelet.log").read_text()
        failure = re.search(f"PreStop hook failed.*{self.id}", log)
        assert not failure, failure[0]
        return bool(re.search(f"PreStop hook completed.*{self.id}", log))

    def exit_code(self) -> int | None:
        event = re.search(f'/tasks/exit (.*"id":"{self.id}".*)', (WORK / "events.log").read_text())
        return int(json.loads(event[1]).get("exit_status", 0)) if event else None


def start_host(cleanup: ExitStack) -> None:
    """Starts the servers, with the images in the current directory."""
    assert os.listdir("/sys/class/net") == ["lo"], "this is not the guest: run tests/service/kubelet"

    def serve(name: str, *command: str) -> None:
        cleanup.enter_context(running(WORK / f"{name}.log", *command))

    MANIFESTS.mkdir(parents=True)
    (WORK / "kubelet.yaml").write_text(json.dumps(KUBELET))
    (WORK / "pods.conflist").write_text(json.dumps(NETWORK))
    (WORK / "containerd.toml").write_text(CONTAINERD)
    (WORK / "Corefile").write_text(COREDNS)
    # Without an address of its own, a bridge changes it when pods come and go.
    run("ip", "link", "add", "name", "pods", "address", "02:00:00:00:00:01", "up", "type", "bridge")
    run("ip", "address", "add", f"{GATEWAY}/24", "dev", "pods")
    run("modprobe", "overlay")
    publish([])
    serve("coredns", "coredns", f"-conf={WORK}/Corefile")
    serve("containerd", "containerd", f"--config={WORK}/containerd.toml")
    eventually(lambda: run("ctr", "version"))
    for image in Path().glob("*.tar"):
        run("ctr", "--namespace=k8s.io", "images", "import", image)
    serve("events", "ctr", "events", 'topic=="/tasks/exit"')
    # At this level it logs the end of a hook.
    serve(
        "kubelet",
        "kubelet",
        "--v=3",
        f"--config={WORK}/kubelet.yaml",
        f"--hostname-override={HOST}",
        f"--node-ip={GATEWAY}",
    )
    eventually(pods)


def pods() -> list[Object]:
    try:
        with urllib.request.urlopen(f"http://127.0.0.1:{KUBELET['readOnlyPort']}/pods", timeout=30) as reply:
            return json.load(reply)["items"] or []
    except OSError as error:
        raise AssertionError("the kubelet does not reply") from error


def publish(addresses: list[str]) -> None:
    serial = int(time.monotonic() * 1000)
    records = [f"@ 30 IN SOA ns admin {serial} 60 60 60 30"]
    records += [f"quorate-cache.shop.svc 30 IN A {address}" for address in addresses]
    (WORK / "zone.new").write_text("\n".join(records) + "\n")
    (WORK / "zone.new").rename(WORK / "zone")
