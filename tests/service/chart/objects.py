"""Lints the Helm chart, and gives it and the plain manifests to a real kube-apiserver and scheduler on loopback."""

import json
import secrets
import shutil
import socket
import tempfile
import tomllib
import uuid
from collections import defaultdict
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from itertools import product
from pathlib import Path

import yaml
from common import (
    CHART,
    DEPLOY,
    ENVIRONMENT,
    LAYOUTS,
    PURE_CACHE,
    ZONE,
    CommandFailed,
    Object,
    config_maps_of,
    eventually,
    named,
    node_container,
    of_kind,
    render,
    run,
    running,
    variables_of,
)

OWN_DEPLOYMENT = """
apiVersion: apps/v1
kind: Deployment
metadata: {name: web}
spec:
  selector: {matchLabels: {app: web}}
  template:
    metadata:
      labels: {app: web}
      annotations: {prometheus.io/port: "80", cluster-autoscaler.kubernetes.io/safe-to-evict-local-volumes: scratch}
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
    "members.nodeSelector.pool=cache,members.tolerations[0].operator=Exists,members.resources.cpu=null,"
    "aclSecret=users,proxies.limitCpu=false,metricsService.enabled=false"
)
SAFE_TO_EVICT = "cluster-autoscaler.kubernetes.io/safe-to-evict-local-volumes"
HOST = "kubernetes.io/hostname"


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
            # No controller would remove the taint of a new Node.
            "--disable-admission-plugins=TaintNodesByCondition",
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
            run("helm", "lint", "--strict", CHART, f"--set={PURE_CACHE},{values}")
    for values, reason in {
        "layout=member,members.persistence.enabled=true": "needs the layout proxy",
        "layout=both": "layout",
        "cache=1": "members without volumes",
        "export.enabled=true": "export.claimName",
        "restore.file=cache.resp": "restore.claimName",
        "import.source=old-cache:6379": "source",
        "import.source=redis://:secret@old-cache": "sourcePasswordSecret",
        "members.replica=5": "replica",
        "members.resources.limits.memory=1Gi": "limits",
        "settings.discovery=other": "the chart sets this",
        "proxies.settings.role=member": "the chart sets this",
        "aclSecret=users,proxies.settings.acl_file=/users": "either aclSecret",
        "applications[0].name=quorate-cache": "used twice",
    }.items():
        try:
            render(values)
        except CommandFailed as error:
            assert reason in str(error).partition("\n")[2], error
        else:
            raise AssertionError(f"{values} is accepted")


def settings_of(objects: list[Object], workload: Object) -> Object:
    file = Path(node_container(workload)["args"][-1])
    return tomllib.loads(named(objects, "ConfigMap")["data"][file.name])


def check_default_waits() -> None:
    """A removal outlasts a cached DNS answer, and a member that waits for one has most of its time left to leave."""
    objects = render("")
    members = named(objects, "StatefulSet")
    wait_s = int(settings_of(objects, members)["auto_remove_after"].removesuffix("s"))
    assert wait_s >= sum({"DNS cache": 30, "publishing a pod": 10, "permit": 5}.values())
    assert members["spec"]["template"]["spec"]["terminationGracePeriodSeconds"] > 2 * wait_s


def check_roles() -> None:
    """The values of one role reach its pods, and restart no others."""
    defaults = render("settings.sloppy=true")
    for role, kind, other in (("members", "StatefulSet", "Deployment"), ("proxies", "Deployment", "StatefulSet")):
        objects = render(f"settings.sloppy=true,{role}.settings.sloppy=false,{role}.limitCpu=false")
        [before] = of_kind(defaults, kind)
        [after] = of_kind(objects, kind)
        assert settings_of(objects, after) == settings_of(defaults, before) | {"sloppy": False}
        assert after["spec"]["template"]["metadata"] != before["spec"]["template"]["metadata"]
        requests = node_container(before)["resources"]["requests"]
        assert node_container(after)["resources"] == {"requests": requests, "limits": {"memory": requests["memory"]}}
        assert of_kind(objects, other) == of_kind(defaults, other)


def check_disruption_budget() -> None:
    """Kubernetes evicts no pod that two budgets select, so by default none selects the pods of somebody else's Deployment."""
    own = "applications[0].name=web"
    for values, count in {
        f"layout=proxy,{own}": 1,
        "layout=proxy,disruptionBudget=false": 0,
        "layout=member": 1,
        f"layout=member,{own}": 0,
        f"layout=member,{own},disruptionBudget=null": 0,
        f"layout=member,{own},disruptionBudget=true": 1,
    }.items():
        budgets = of_kind(render(values), "PodDisruptionBudget")
        assert [budget["spec"]["unhealthyPodEvictionPolicy"] for budget in budgets] == ["AlwaysAllow"] * count, values


def check_acl_volume() -> None:
    for workload in of_kind(render("aclSecret=users"), "Deployment", "StatefulSet"):
        node = node_container(workload)
        volumes = workload["spec"]["template"]["spec"]["volumes"]
        [name] = [volume["name"] for volume in volumes if volume.get("secret", {}).get("secretName") == "users"]
        [path] = [mount["mountPath"] for mount in node["volumeMounts"] if mount["name"] == name]
        assert {"name": "QUORATE_ACL_FILE", "value": f"{path}/users.acl"} in node["env"]


def check_installed(layout: str, family: str) -> None:
    """The Service selects exactly the pods with data. All pods are admitted, scraped once and safe to evict."""
    objects = json.loads(kubectl("get", "services,deployments,statefulsets", "-ojson"))["items"]
    service = named(objects, "Service")["spec"]
    metrics = named(objects, "Service", "quorate-cache-metrics")
    scrape = {"prometheus.io/scrape": "true", "prometheus.io/port": "7579"}.items()
    assert scrape <= metrics["metadata"]["annotations"].items()
    assert service["ipFamilies"] == [family] and service["publishNotReadyAddresses"], service
    roles = {}
    for workload in of_kind(objects, "Deployment", "StatefulSet"):
        template, node = workload["spec"]["template"], node_container(workload)
        [role] = [variable["value"] for variable in node["env"] if variable["name"] == "QUORATE_ROLE"]
        roles[workload["kind"]] = role
        assert (service["selector"].items() <= template["metadata"]["labels"].items()) == (role == "member")
        assert node["resources"]["requests"] == node["resources"]["limits"]
        annotations = template["metadata"]["annotations"]
        is_listed = metrics["spec"]["selector"].items() <= template["metadata"]["labels"].items()
        assert is_listed != (scrape <= annotations.items())
        local = {volume["name"] for volume in template["spec"]["volumes"] if "emptyDir" in volume}
        assert set(annotations[SAFE_TO_EVICT].split(",")) == local
        dry_run([{"apiVersion": "v1", "kind": "Pod", "metadata": {"name": "pod"}, "spec": template["spec"]}])
    assert roles == {"Deployment": layout} | ({"StatefulSet": "member"} if layout == "proxy" else {}), roles


def check_sidecar_added(deployment: Object) -> None:
    pod = deployment["spec"]["template"]["spec"]
    assert [container["name"] for container in pod["initContainers"]] == ["quorate", "migrate"], pod
    assert node_container(deployment)["restartPolicy"] == "Always"
    assert len(pod["volumes"]) == 5 and pod["securityContext"]["fsGroup"] == 1000, pod
    annotations = deployment["spec"]["template"]["metadata"]["annotations"]
    assert annotations["prometheus.io/port"] == "80" and annotations[SAFE_TO_EVICT] == "quorate-data,quorate-tmp,scratch"


def check_layout(layout: str, family: str) -> None:
    dry_run(render(f"layout={layout},{OPTIONS}", release="1.long-" + "x" * 46))
    run("helm", "install", "cache", CHART, f"--set={PURE_CACHE},layout={layout}")
    check_installed(layout, family)

    kubectl("create", "-f-", stdin=OWN_DEPLOYMENT)
    own = f"layout={layout},applications[0].name=web,applications[0].safeToEvictVolumes={{scratch}}"
    role = {"proxy": "proxies", "member": "members"}[layout]
    for memory, limit_cpu in (("512Mi", False), ("2Gi", True)):
        sizes = f"{role}.resources.memory={memory},{role}.limitCpu={limit_cpu}"
        run("helm", "upgrade", "cache", CHART, f"--set={PURE_CACHE},{own}", f"--set={sizes}")
        patch = kubectl("get", "configmap", "web-quorate-sidecar", "-ojsonpath={.data.patch}")
        patched = json.loads(kubectl("patch", "deployment", "web", "--patch", patch, "-ojson"))
        check_sidecar_added(patched)
        limits = node_container(patched)["resources"]["limits"]
        assert limits["memory"] == memory and ("cpu" in limits) == limit_cpu, limits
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
    objects = render("members.persistence.enabled=auto,members.persistence.saveSeconds=100")
    dry_run(objects)
    [members] = of_kind(objects, "StatefulSet")
    [application] = of_kind(objects, "Deployment")
    [claim] = members["spec"]["volumeClaimTemplates"]
    pod = members["spec"]["template"]["spec"]
    member, proxy = node_container(members), node_container(application)
    mounts = sorted(mount["name"] for mount in member["volumeMounts"])
    assert mounts == sorted(volume["name"] for volume in [*pod["volumes"], claim["metadata"]])
    assert members["spec"]["template"]["metadata"]["annotations"][SAFE_TO_EVICT] == "quorate-tmp"
    assert pod["terminationGracePeriodSeconds"] == 500
    persist = {"name": "QUORATE_SHUTDOWN_TIMEOUT", "value": "100s"}
    assert persist in member["env"] and "lifecycle" not in member
    assert persist not in proxy["env"] and "lifecycle" in proxy
    assert 'on_loss = "wait"' in str(of_kind(objects, "ConfigMap"))


def check_export() -> None:
    """Its pod is admitted, has a certificate that covers its node in any Job, and is no member in either layout."""
    values = "export.enabled=true,export.claimName=backups,export.passwordSecret=login,image.pullSecrets={registry}"
    for layout, release in product(LAYOUTS, ("x" * 11, "x" * 12, "x" * 44)):
        objects = render(f"layout={layout},{values},certManager.enabled=true", release=release)
        [job] = of_kind(objects, "CronJob")
        template = job["spec"]["jobTemplate"]["spec"]["template"]
        dry_run([job, {"apiVersion": "v1", "kind": "Pod", "metadata": {"name": "pod"}, "spec": template["spec"]}])
        [sidecar] = template["spec"]["initContainers"]
        assert sidecar["restartPolicy"] == "Always" and {"name": "QUORATE_ROLE", "value": "proxy"} in sidecar["env"]
        name = job["metadata"]["name"]
        for pod in (f"{name}-29876543-abcde", "backup-now-abcde", "x" * 63):
            fields = defaultdict(str, {"metadata.name": pod, "metadata.uid": str(uuid.uuid4())})
            node = variables_of(sidecar, fields, config_maps_of(objects))["QUORATE_NODE"]
            assert node.startswith(f"{name}-") and len(node) <= 63, node
        uris = [uri for found in of_kind(objects, "Certificate") for uri in found["spec"].get("uris", [])]
        assert f"quorate://quorate/node/{name}-*" in uris
        for service in of_kind(objects, "Service"):
            assert not service["spec"]["selector"].items() <= template["metadata"]["labels"].items()


def check_manual_jobs() -> None:
    """They start only by hand and once, are admitted, have a certificate, and only the source's reach other servers."""
    values = (
        "import.source=rediss://user@old:6380,import.follow=true,import.sourcePasswordSecret=old,import.sourceCaSecret=ca,"
        "import.passwordSecret=login,restore.file=cache.resp,restore.claimName=backups,networkPolicy.enabled=true"
    )
    objects = render(f"{values},certManager.enabled=true", release="x" * 44)
    jobs, policies = of_kind(objects, "CronJob"), of_kind(objects, "NetworkPolicy")
    templates = [job["spec"]["jobTemplate"]["spec"]["template"] for job in jobs]
    pods = [{"apiVersion": "v1", "kind": "Pod", "metadata": {"name": "pod"}, "spec": t["spec"]} for t in templates]
    dry_run([*jobs, *policies, *pods])
    assert all(job["spec"]["suspend"] and job["spec"]["jobTemplate"]["spec"]["backoffLimit"] == 0 for job in jobs)
    fields = defaultdict(str, {"metadata.uid": str(uuid.uuid4())})
    sidecars = [template["spec"]["initContainers"][0] for template in templates]
    nodes = {variables_of(sidecar, fields, config_maps_of(objects))["QUORATE_NODE"] for sidecar in sidecars}
    uris = [uri for found in of_kind(objects, "Certificate") for uri in found["spec"].get("uris", [])]
    [prefix] = [uri.rpartition("/")[2].removesuffix("*") for uri in uris if "/import-" in uri]
    assert len(nodes) == 3 and all(node.startswith(prefix) and len(node) <= 63 for node in nodes), nodes
    [outward] = [found["spec"] for found in policies if found["spec"]["egress"] == [{"ports": [{"protocol": "TCP"}]}]]
    [match] = outward["podSelector"]["matchExpressions"]
    for template in templates:
        labels, [main] = template["metadata"]["labels"], template["spec"]["containers"]
        assert outward["podSelector"]["matchLabels"].items() <= labels.items()
        assert (labels[match["key"]] in match["values"]) == ("://" in main["args"][1]), labels


def check_prometheus_operator() -> None:
    assert not of_kind(render(""), "PodMonitor", "PrometheusRule", "CronJob")
    objects = render("prometheusOperator.podMonitor=true,prometheusOperator.rules=true,prometheusOperator.labels.a=b")
    [monitor], [rules] = of_kind(objects, "PodMonitor"), of_kind(objects, "PrometheusRule")
    assert rules["spec"] == yaml.safe_load((DEPLOY / "alerts.yaml").read_text())
    assert monitor["metadata"]["labels"]["a"] == rules["metadata"]["labels"]["a"] == "b"
    selector, [endpoint] = monitor["spec"]["selector"], monitor["spec"]["podMetricsEndpoints"]
    for workload in of_kind(objects, "Deployment", "StatefulSet"):
        labels = workload["spec"]["template"]["metadata"]["labels"]
        assert selector["matchLabels"].items() <= labels.items()
        assert all(labels[match["key"]] in match["values"] for match in selector["matchExpressions"])
        assert endpoint["port"] in [port["name"] for port in node_container(workload)["ports"]]


def schedule(values: str, hosts: str, *, has_zones: bool) -> list[str]:
    """The hosts that three members get. A host's first letter is its zone, and the first hosts have the most room."""
    objects: list[Object] = []
    for number, host in enumerate(hosts.split()):
        labels = {HOST: host} | ({ZONE: host[0]} if has_zones else {})
        size = max(256 >> 2 * number, 8)
        status = {"allocatable": {"cpu": size, "memory": f"{size}Gi", "pods": 10}}
        objects.append({"kind": "Node", "metadata": {"name": host, "labels": labels}, "status": status})
    rendered = render(values)
    [workload] = of_kind(rendered, "StatefulSet") or of_kind(rendered, "Deployment")
    template = workload["spec"]["template"]
    for number in range(3):
        objects.append(template | {"kind": "Pod", "metadata": template["metadata"] | {"name": f"member-{number}"}})
    kubectl("create", "-f-", stdin=yaml.safe_dump_all({"apiVersion": "v1"} | found for found in objects))
    config = Path(ENVIRONMENT["KUBECONFIG"])
    options = (f"--kubeconfig={config}", "--leader-elect=false", "--secure-port=0")
    with running(config.with_name("scheduler.log"), "kube-scheduler", *options):
        kubectl("wait", "pods", "--all", "--for=condition=PodScheduled", "--timeout=60s")
    chosen = kubectl("get", "pods", "-ojsonpath={.items[*].spec.nodeName}").split()
    run("kubectl", "delete", "pods,nodes", "--all", "--force")
    return sorted(chosen)


def check_placement() -> None:
    for values in ("layout=proxy", "members.onePerHost=false", "layout=member"):
        assert schedule(values, "a1 a2 a3 b1 c1", has_zones=True) == ["a1", "b1", "c1"], values
        assert schedule(values, "a1 a2 a3", has_zones=False) == ["a1", "a2", "a3"], values
    assert schedule("members.onePerHost=false", "a1", has_zones=False) == ["a1"] * 3
    hosts_only = f"members.topologySpreadConstraints[0].topologyKey={HOST}"
    assert schedule(hosts_only, "a1 a2 a3 b1 c1", has_zones=True) == ["a1", "a2", "a3"]
    required = "members.affinity.nodeAffinity.requiredDuringSchedulingIgnoredDuringExecution"
    match = f"{required}.nodeSelectorTerms[0].matchExpressions[0]"
    one_zone = f"{match}.key={ZONE},{match}.operator=In,{match}.values[0]=b"
    assert schedule(one_zone, "a1 b1 b2 b3", has_zones=True) == ["b1", "b2", "b3"]


def check_plain_manifests() -> None:
    kubectl("create", "--dry-run=server", "--validate=strict", "-f", DEPLOY / "kubernetes")
    overlay = kubectl("kustomize", "--load-restrictor=LoadRestrictionsNone", DEPLOY / "kubernetes/cert-manager")
    # The server does not know the kinds of cert-manager.
    dry_run([found for found in yaml.safe_load_all(overlay) if found["apiVersion"] != "cert-manager.io/v1"])


def main() -> None:
    check_values()
    check_default_waits()
    check_roles()
    check_disruption_budget()
    check_acl_volume()
    check_prometheus_operator()
    for family, service_range in {"IPv4": "10.96.0.0/24", "IPv6": "fd00:96::/112"}.items():
        with tempfile.TemporaryDirectory() as work, api_server(Path(work), service_range):
            for layout in LAYOUTS:
                check_layout(layout, family)
            check_as_dependency(Path(work, "parent"))
            check_persistence()
            check_export()
            check_manual_jobs()
            check_plain_manifests()
            if family == "IPv4":
                check_placement()
        print(f"{family}: the API server accepts both layouts and the plain manifests")


if __name__ == "__main__":
    main()
