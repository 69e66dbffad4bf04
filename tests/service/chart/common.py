"""What the tests of the Helm chart share."""

import os
import re
import subprocess
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import yaml

Object = dict[str, Any]

DEPLOY = Path(__file__).resolve().parents[3] / "deploy"
CHART = DEPLOY / "helm/quorate"
LAYOUTS = ("proxy", "member")
# Most checks are about members without volumes.
PURE_CACHE = "cache=all,members.persistence.enabled=false"
ZONE = "topology.kubernetes.io/zone"
ZONE_FIELD = f"metadata.labels['{ZONE}']"
PATIENCE_S = 120
# Nothing else is inherited, so that no command finds the user's own cluster.
ENVIRONMENT = {"PATH": os.environ["PATH"], "KUBECONFIG": os.devnull}


class CommandFailed(Exception):
    """A command has exited with an error."""


def run(*command: str | Path, stdin: str = "") -> str:
    done = subprocess.run(
        command, input=stdin, env=ENVIRONMENT, capture_output=True, text=True, timeout=PATIENCE_S, check=False
    )
    if done.returncode:
        raise CommandFailed(f"{command}\n{done.stdout}{done.stderr}")
    return done.stdout


@contextmanager
def running(log: Path, *command: str | Path) -> Iterator[subprocess.Popen[bytes]]:
    """A server that is killed at the end of the block. After a failure, the end of its log is printed."""
    with (
        log.open("w") as output,
        subprocess.Popen(command, env=ENVIRONMENT, stdout=output, stderr=output) as process,
    ):
        try:
            yield process
        except Exception:
            print(f"-- {log}\n{log.read_text()[-3000:]}")
            raise
        finally:
            process.kill()


def eventually(attempt: Callable[[], object]) -> None:
    """Repeats an attempt until none of its commands or assertions fails."""
    deadline = time.monotonic() + PATIENCE_S
    while True:
        try:
            attempt()
            return
        except (CommandFailed, AssertionError):
            if time.monotonic() > deadline:
                raise
            time.sleep(0.5)


def pure_cache(chart: Path) -> str:
    """The values for members without volumes: in this chart, in a parent of it, or in a released one that needs none."""
    if not (chart / "values.schema.json").exists():
        return ",".join(f"quorate.{value}" for value in PURE_CACHE.split(","))
    return PURE_CACHE if chart == CHART else ""


def render(values: str, release: str = "cache", chart: Path = CHART, cluster: str = "1.29.0") -> list[Object]:
    """Renders as Argo CD does for a cluster of that version."""
    about = (f"--kube-version={cluster}", "--api-versions=apps/v1/StatefulSet")
    base = pure_cache(chart)
    text = run("helm", "template", release, chart, "--namespace=shop", *about, f"--set={base}", f"--set={values}")
    return [found for found in yaml.safe_load_all(text) if found]


def of_kind(objects: list[Object], *kinds: str) -> list[Object]:
    return [found for found in objects if found["kind"] in kinds]


def named(objects: list[Object], kind: str, name: str = "quorate-cache") -> Object:
    [match] = [found for found in of_kind(objects, kind) if found["metadata"]["name"] == name]
    return match


def node_container(workload: Object) -> Object:
    pod = workload["spec"]["template"]["spec"]
    containers: list[Object] = pod.get("initContainers", []) + pod["containers"]
    [node] = [container for container in containers if container["name"] == "quorate"]
    return node


def config_maps_of(objects: list[Object]) -> dict[str, dict[str, str]]:
    return {found["metadata"]["name"]: found["data"] for found in of_kind(objects, "ConfigMap")}


def expanded(text: str, variables: dict[str, str]) -> str:
    """Replaces each $(NAME) that is defined, as a kubelet does."""
    return re.sub(r"\$\((\w+)\)", lambda found: variables.get(found[1], found[0]), text)


def imported_variables(container: Object, config_maps: dict[str, dict[str, str]]) -> dict[str, str]:
    """The variables of `envFrom`, where the last source wins."""
    variables: dict[str, str] = {}
    for source in container.get("envFrom", []):
        reference = source["configMapRef"]
        if reference["name"] in config_maps or not reference.get("optional"):
            variables |= config_maps[reference["name"]]
    return variables


def variables_of(container: Object, fields: dict[str, str], config_maps: dict[str, dict[str, str]]) -> dict[str, str]:
    """The environment that a kubelet gives a container, in a pod with these fields."""
    variables = imported_variables(container, config_maps)
    for variable in container["env"]:
        if "value" in variable:
            variables[variable["name"]] = expanded(variable["value"], variables)
        else:
            variables[variable["name"]] = fields[variable["valueFrom"]["fieldRef"]["fieldPath"]]
    return variables


def volume_files(objects: list[Object], program: str, certs: Path) -> dict[str, dict[str, str]]:
    """The files of each ConfigMap and Secret. Does the work of cert-manager, in the directory `certs`."""
    files = config_maps_of(objects)
    if not certs.exists():
        run(program, "certs", "init", "--dir", certs)
    for certificate in of_kind(objects, "Certificate"):
        for uri in certificate["spec"].get("uris", []):
            prefix = uri.rpartition("/")[2].removesuffix("*")
            if not (certs / f"{prefix}.pem").exists():
                assert f"{uri}," in run(program, "certs", "issue", "--dir", certs, "--node-prefix", prefix)
            names = {"ca.crt": "ca.pem", "tls.crt": f"{prefix}.pem", "tls.key": f"{prefix}.key"}
            files[certificate["spec"]["secretName"]] = {key: (certs / name).read_text() for key, name in names.items()}
    return files
