"""Lints the Helm chart, and gives it and the plain manifests to a real kube-apiserver on loopback."""

import json
import secrets
import shutil
import socket
import tempfile
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path

import yaml
from common import (
    CHART,
    DEPLOY,
    ENVIRONMENT,
    LAYOUTS,
    CommandFailed,
    Object,
    eventually,
    node_container,
    of_kind,
    render,
    run,
    running,
)

OWN_DEPLOYMENT = """
apiVersion: apps/v1
kind: Deployment
metadata: {name: web}
spec:
  selector: {matchLabels: {app: web}}
  template:
    metadata: {labels: {app: web}}
    spec:
      securityContext: {runAsNonRoot: true, fsGroup: 1000, seccompProfile: {type: RuntimeDefault}}
      initContainers:
        - name: migrate
          image: web
          securityContext: &restricted {allowPrivilegeEscalation: false, capabilities: {drop: [ALL]}}
      containers: [{name: web, image: web, securityContext: *restricted, ports: [{name: http, containerPort: 80}]}]
      volumes: [{name: scratch, emptyDir: {}}]
"""
OPTIONS = (
    "networkPolicy.enabled=true,image.pullSecrets={registry},members.onePerHost=false,members.replicas=0,"
    "members.nodeSelector.pool=cache,members.tolerations[0].operator=Exists,members.resources.cpu=null"
)


def kubectl(*arguments: str | Path, stdin: str = "") -> str:
    return run("kubectl", "--warnings-as-errors", *arguments, stdin=stdin)


def dry_run(objects: list[Object]) -> None:
    kubectl("create", "--dry-run=server", "--validate=strict", "-f-", stdin=yaml.safe_dump_all(objects))


@contextmanager
def api_server(work: Path, service_range: str) -> Iterator[None]:
    """Starts one with the namespace `shop`, which admits only restricted pods, and points all commands at it."""
    with ExitStack() as sockets:
        ports = [sockets.enter_context(socket.create_server(("127.0.0.1", 0))).getsockname()[1] for _ in range(3)]
    etcd, peers = (f"http://127.0.0.1:{port}" for port in ports[1:])
    token, key = secrets.token_hex(), work / "accounts.key"
    (work / "tokens").write_text(f"{token},test,test,system:masters\n")
    run("openssl", "genrsa", "-out", key, "2048")
    cluster = {"server": f"https://127.0.0.1:{ports[0]}", "certificate-authority": f"{work}/apiserver.crt"}
    config = {
        "clusters": [{"name": "test", "cluster": cluster}],
        "users": [{"name": "test", "user": {"token": token}}],
        "contexts": [{"name": "test", "context": {"cluster": "test", "user": "test", "namespace": "shop"}}],
        "current-context": "test",
    }
    (work / "kubeconfig").write_text(json.dumps(config))
    ENVIRONMENT.update(KUBECONFIG=f"{work}/kubeconfig", HOME=str(work))
    with (
        running(
            work / "etcd.log",
            "etcd",
            f"--data-dir={work}/etcd",
            f"--listen-client-urls={etcd}",
            f"--advertise-client-urls={etcd}",
            f"--listen-peer-urls={peers}",
            f"--initial-advertise-peer-urls={peers}",
            f"--initial-cluster=default={peers}",
        ),
        running(
            work / "apiserver.log",
            "kube-apiserver",
            f"--etcd-servers={etcd}",
            "--bind-address=127.0.0.1",
            f"--advertise-address={'::1' if ':' in service_range else '127.0.0.1'}",
            "--endpoint-reconciler-type=none",
            f"--secure-port={ports[0]}",
            f"--cert-dir={work}",
            f"--token-auth-file={work}/tokens",
            "--authorization-mode=RBAC",
            "--service-account-issuer=test",
            f"--service-account-key-file={key}",
            f"--service-account-signing-key-file={key}",
            f"--service-cluster-ip-range={service_range}",
        ),
    ):
        eventually(lambda: kubectl("get", "--raw=/readyz"))
        kubectl("create", "namespace", "shop")
        kubectl("label", "namespace", "shop", "pod-security.kubernetes.io/enforce=restricted")
        kubectl("create", "serviceaccount", "default")
        yield


def check_values() -> None:
    for layout in LAYOUTS:
        for values in (f"layout={layout}", f"layout={layout},certManager.enabled=true,{OPTIONS}"):
            run("helm", "lint", "--strict", CHART, f"--set={values}")
    for values, reason in {
        "layout=member,members.persistence.enabled=true": "needs the layout proxy",
        "layout=both": "layout",
        "members.replica=5": "replica",
        "members.resources.limits.memory=1Gi": "limits",
        "settings.discovery=other": "the chart sets this",
        "applications[0].name=quorate-cache": "used twice",
    }.items():
        try:
            render(values)
        except CommandFailed as error:
            assert reason in str(error).partition("\n")[2], error
        else:
            raise AssertionError(f"{values} is accepted")


def check_installed(layout: str, family: str) -> None:
    """The Service selects exactly the pods with data, and all pods are admitted."""
    objects = json.loads(kubectl("get", "services,deployments,statefulsets", "-ojson"))["items"]
    [service] = [found["spec"] for found in of_kind(objects, "Service")]
    assert service["ipFamilies"] == [family] and service["publishNotReadyAddresses"], service
    roles = {}
    for workload in of_kind(objects, "Deployment", "StatefulSet"):
        template, node = workload["spec"]["template"], node_container(workload)
        [role] = [variable["value"] for variable in node["env"] if variable["name"] == "QUORATE_ROLE"]
        roles[workload["kind"]] = role
        assert (service["selector"].items() <= template["metadata"]["labels"].items()) == (role == "member")
        assert node["resources"]["requests"] == node["resources"]["limits"]
        dry_run([{"apiVersion": "v1", "kind": "Pod", "metadata": {"name": "pod"}, "spec": template["spec"]}])
    assert roles == {"Deployment": layout} | ({"StatefulSet": "member"} if layout == "proxy" else {}), roles


def check_sidecar_added(deployment: Object) -> None:
    pod = deployment["spec"]["template"]["spec"]
    assert [container["name"] for container in pod["initContainers"]] == ["quorate", "migrate"], pod
    assert node_container(deployment)["restartPolicy"] == "Always"
    assert len(pod["volumes"]) == 4 and pod["securityContext"]["fsGroup"] == 1000, pod


def check_layout(layout: str, family: str) -> None:
    dry_run(render(f"layout={layout},{OPTIONS}", release="1.long-" + "x" * 46))
    run("helm", "install", "cache", CHART, f"--set=layout={layout}")
    check_installed(layout, family)

    kubectl("create", "-f-", stdin=OWN_DEPLOYMENT)
    for memory in ("512Mi", "2Gi"):
        sizes = f"members.resources.memory={memory},proxies.resources.memory={memory}"
        run("helm", "upgrade", "cache", CHART, f"--set=layout={layout},applications[0].name=web,{sizes}")
        patch = kubectl("get", "configmap", "web-quorate-sidecar", "-ojsonpath={.data.patch}")
        patched = json.loads(kubectl("patch", "deployment", "web", "--patch", patch, "-ojson"))
        check_sidecar_added(patched)
        assert node_container(patched)["resources"]["limits"]["memory"] == memory
    check_installed(layout, family)
    kubectl("delete", "deployment", "web")
    run("helm", "uninstall", "cache")


def check_as_dependency(parent: Path) -> None:
    shutil.copytree(CHART, parent / "charts/quorate")
    (parent / "Chart.yaml").write_text("{apiVersion: v2, name: web, version: 1.0.0}")
    (parent / "templates").mkdir()
    (parent / "templates/web.yaml").write_text(
        '{{ define "web" }}' + OWN_DEPLOYMENT + "{{ end }}\n"
        '{{ include "quorate.withSidecar" (dict "chart" .Subcharts.quorate "deployment" (include "web" .)) }}'
    )
    for layout in LAYOUTS:
        objects = render(f"quorate.layout={layout},quorate.applications[0].name=web", chart=parent)
        check_sidecar_added(*of_kind(objects, "Deployment"))
        dry_run(objects)


def check_persistence() -> None:
    objects = render("members.persistence.enabled=true,members.persistence.saveSeconds=100")
    dry_run(objects)
    [members] = of_kind(objects, "StatefulSet")
    [application] = of_kind(objects, "Deployment")
    [claim] = members["spec"]["volumeClaimTemplates"]
    pod = members["spec"]["template"]["spec"]
    member, proxy = node_container(members), node_container(application)
    mounts = sorted(mount["name"] for mount in member["volumeMounts"])
    assert mounts == sorted(volume["name"] for volume in [*pod["volumes"], claim["metadata"]])
    assert pod["terminationGracePeriodSeconds"] == 500
    persist = {"name": "QUORATE_PERSIST", "value": "shutdown"}
    assert persist in member["env"] and "lifecycle" not in member
    assert persist not in proxy["env"] and "lifecycle" in proxy
    assert 'on_loss = "wait"' in str(of_kind(objects, "ConfigMap"))


def check_plain_manifests() -> None:
    kubectl("create", "--dry-run=server", "--validate=strict", "-f", DEPLOY / "kubernetes")
    overlay = kubectl("kustomize", "--load-restrictor=LoadRestrictionsNone", DEPLOY / "kubernetes/cert-manager")
    # The server does not know the kinds of cert-manager.
    dry_run([found for found in yaml.safe_load_all(overlay) if found["apiVersion"] != "cert-manager.io/v1"])


def main() -> None:
    check_values()
    for family, service_range in {"IPv4": "10.96.0.0/24", "IPv6": "fd00:96::/112"}.items():
        with tempfile.TemporaryDirectory() as work, api_server(Path(work), service_range):
            for layout in LAYOUTS:
                check_layout(layout, family)
            check_as_dependency(Path(work, "parent"))
            check_persistence()
            check_plain_manifests()
        print(f"{family}: the API server accepts both layouts and the plain manifests")


if __name__ == "__main__":
    main()
