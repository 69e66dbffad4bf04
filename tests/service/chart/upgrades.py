"""Upgrades the chart and Kubernetes on a real kube-apiserver: the members must keep their zones.

The server's version cannot change. For 1.35, the test labels new pods itself, and writes that version into a copy of
the chart. pods.py checks that real nodes take the zones that `zone_of` works out here.
"""

import json
import shutil
import tempfile
from collections import defaultdict
from pathlib import Path

import yaml
from common import (
    CHART,
    DEPLOY,
    ZONE,
    ZONE_FIELD,
    Object,
    config_maps_of,
    expanded,
    named,
    node_container,
    of_kind,
    pure_cache,
    render,
    run,
    variables_of,
)
from objects import api_server, kubectl

BEFORE, SINCE = "1.34.2-eks-1", "1.35.0-gke.1"
# Release 0.3.0, whose pods take the label whenever they have one.
EARLIER_COMMIT = "b036c872"
LABEL, HOST = "east", "host-1"


def installed(kinds: str) -> list[Object]:
    objects: list[Object] = json.loads(kubectl("get", kinds, "-ojson"))["items"]
    return objects


def zone_of(workload: Object, label: str) -> str:
    """The zone of a new pod with this label."""
    node = node_container(workload)
    fields = defaultdict(str, {"spec.nodeName": HOST, ZONE_FIELD: label})
    variables = variables_of(node, fields, config_maps_of(installed("configmaps")))
    settings = {name.removeprefix("QUORATE_").lower(): value for name, value in variables.items()}
    for argument in node["args"]:
        if argument.startswith("--set="):
            _, key, value = expanded(argument, variables).split("=")
            settings[key] = value
    return settings["zone"] or settings["fallback_zone"]


def expect(zone: str) -> None:
    """New members and proxies take this zone if they have a label, and otherwise their host."""
    workloads = installed("statefulsets,deployments")
    assert workloads
    for workload in workloads:
        assert (zone_of(workload, LABEL), zone_of(workload, "")) == (zone, HOST), workload["metadata"]["name"]


def helm(chart: Path, cluster: str, values: str = "") -> None:
    with tempfile.TemporaryDirectory() as work:
        copy = shutil.copytree(chart, Path(work, "chart"))
        if cluster == SINCE:
            for file in (copy / "templates").iterdir():
                file.write_text(file.read_text().replace(".Capabilities.KubeVersion.Version", f'"v{SINCE}"'))
        chosen = (f"--set={pure_cache(chart)}", f"--set={values}")
        run("helm", "upgrade", "--install", "--reset-values", "cache", copy, *chosen)


def sync(chart: Path, cluster: str) -> None:
    """Does what Argo CD does: renders without a lookup, applies, and prunes what it may."""
    objects = render("", chart=chart, cluster=cluster)
    kubectl("apply", "-f-", stdin=yaml.safe_dump_all(objects))
    for found in installed("configmaps"):
        name, annotations = found["metadata"]["name"], found["metadata"]["annotations"]
        if name not in config_maps_of(objects) and annotations.get("argocd.argoproj.io/sync-options") != "Prune=false":
            kubectl("delete", "configmap", name)


def start_members(*labels: str | None) -> None:
    """Replaces the pods with one for each zone label. None is a pod that has not been scheduled."""
    run("kubectl", "delete", "pods", "--all", "--force")
    template = named(installed("statefulsets"), "StatefulSet")["spec"]["template"]
    for number, label in enumerate(labels):
        metadata = {"name": f"m-{number}", "labels": template["metadata"]["labels"] | ({ZONE: label} if label else {})}
        spec = template["spec"] | ({} if label is None else {"nodeName": HOST})
        kubectl("create", "-f-", stdin=json.dumps({"apiVersion": "v1", "kind": "Pod", "metadata": metadata, "spec": spec}))


def clear() -> None:
    run("kubectl", "delete", "pods,statefulsets,deployments,services,configmaps,secrets,pdb", "--all", "--force")


def check_helm() -> None:
    helm(CHART, BEFORE)
    expect(HOST)
    start_members(LABEL, LABEL)
    helm(CHART, SINCE)
    expect(HOST)
    for values, zone in (("zones=label", LABEL), ("", LABEL), ("zones=host", HOST), ("", HOST)):
        helm(CHART, SINCE, values)
        expect(zone)
    start_members()
    run("helm", "uninstall", "cache")
    assert not installed("configmaps")

    helm(CHART, SINCE)
    expect(LABEL)
    start_members(LABEL)
    helm(CHART, SINCE)
    expect(LABEL)
    helm(CHART, SINCE, "members.onePerHost=false")
    expect(HOST)
    clear()


def check_helm_from(earlier: Path) -> None:
    for cluster, values, labels, zone in (
        (BEFORE, "", ["", ""], HOST),
        (BEFORE, "", [], HOST),
        # A webhook or a feature gate sets the labels.
        (BEFORE, "", [LABEL, LABEL], LABEL),
        # No pod has been replaced since the upgrade of Kubernetes.
        (SINCE, "", ["", ""], HOST),
        (SINCE, "", ["", LABEL], LABEL),
        (SINCE, "", [LABEL, LABEL], LABEL),
        (SINCE, "", [None], LABEL),
        (SINCE, "zones=host", [LABEL, LABEL], HOST),
    ):
        helm(earlier, cluster, values)
        start_members(*labels)
        helm(CHART, cluster)
        expect(zone)
        start_members(LABEL)
        helm(CHART, SINCE)
        expect(zone)
        clear()


def check_argo_cd(earlier: Path) -> None:
    for first in (CHART, earlier):
        for cluster, zone in ((BEFORE, HOST), (SINCE, LABEL)):
            sync(first, cluster)
            sync(CHART, cluster)
            expect(zone)
            sync(CHART, SINCE)
            expect(zone)
            clear()
    # The new version restarts no pod either.
    before, since = (of_kind(render("", cluster=cluster), "StatefulSet", "Deployment") for cluster in (BEFORE, SINCE))
    assert before == since


def check_plain_template() -> None:
    """The version that Helm assumes must not take labels away from a ring that runs on a later one."""
    text = run("helm", "template", "cache", CHART, "--namespace=shop", f"--kube-version={BEFORE}")
    kubectl("apply", "-f-", stdin=text)
    expect(LABEL)
    clear()


def main() -> None:
    with tempfile.TemporaryDirectory() as work, api_server(Path(work), "10.96.0.0/24"):
        assert json.loads(kubectl("get", "--raw=/version"))["minor"] < "35", "this test needs a server before 1.35"
        run("git", "-C", DEPLOY, "archive", f"--output={work}/earlier.tar", EARLIER_COMMIT, "helm/quorate")
        run("tar", "-C", work, "-xf", f"{work}/earlier.tar")
        earlier = Path(work, "helm/quorate")
        check_helm()
        check_helm_from(earlier)
        check_argo_cd(earlier)
        check_plain_template()
    print("members keep their zones when the chart or Kubernetes is upgraded")


if __name__ == "__main__":
    main()
