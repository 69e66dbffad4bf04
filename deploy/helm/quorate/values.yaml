# docs/kubernetes.md is the guide to this chart.

# The role of the sidecar in each application pod.
#   proxy:  it holds no data, and a StatefulSet of members does. Recommended.
#   member: it holds a share of the data, and there is no StatefulSet.
layout: proxy

# The databases whose keys may be evicted, such as [1, 2], or "all". Other keys are kept, and logged to the members' volumes.
cache: ""

# The name in all certificates.
cluster: quorate

# What members and proxies take as their zone. The copies of a key go to different zones.
#   label: the pod's label topology.kubernetes.io/zone, which Kubernetes sets since 1.35. Without it, the host's name.
#   host:  the host's name.
#   auto:  `label` if you install on Kubernetes 1.35 or later and each member has a host of its own (the layout proxy with
#          members.onePerHost), otherwise `host`. Upgrades keep that choice. With plain `helm template`, choose yourself.
zones: auto

# Whether the chart makes a PodDisruptionBudget, by which drains take one member at a time: true, false or auto.
# Kubernetes evicts no pod that two budgets select, so `auto` makes none if members run in your own Deployments.
disruptionBudget: auto

image:
  # The chart of a release names its image. In a clone, build deploy/Dockerfile and push it to your registry.
  repository: quorate
  # Empty: the chart's appVersion.
  tag: ""
  pullPolicy: IfNotPresent
  # Names of Secrets.
  pullSecrets: []

# The Deployments that use the cache, at 127.0.0.1:7379. For one of your own, give only its `name`: the chart makes
# a patch that adds the sidecar. With `containers`, the chart creates the Deployment, as it does for this example.
# The patch replaces the pod's annotation safe-to-evict-local-volumes: list your own volumes in `safeToEvictVolumes`.
applications:
  - name: example
    replicas: 3
    containers:
      - name: example
        image: redis:8-alpine
        command: [sh, -c, 'trap exit TERM; while sleep 1; do redis-cli -p 7379 incr ticks; done']
        resources:
          requests: {cpu: 50m, memory: 32Mi}
          limits: {cpu: 50m, memory: 32Mi}
        securityContext:
          runAsNonRoot: true
          runAsUser: 65532
          allowPrivilegeEscalation: false
          capabilities: {drop: [ALL]}
          seccompProfile: {type: RuntimeDefault}

# The nodes with data, in either layout.
members:
  # Both the request and the limit: a cache fills up, and pods above their request are evicted first.
  resources: {cpu: "1", memory: 1Gi}
  # false: the CPU is only requested.
  limitCpu: true
  # These override `settings`.
  settings: {}
  # How long a pod that stops may take. It may have to wait auto_remove_after for a lost member, and then hands over its data.
  terminationGracePeriodSeconds: 300
  # Empty: over hosts and zones, where possible. An entry needs only its topologyKey: by default it selects the members,
  # with maxSkew 1 and ScheduleAnyway.
  topologySpreadConstraints: []
  # The chart adds a term that keeps members on different hosts.
  affinity: {}

  # The rest is for the StatefulSet of the layout `proxy`.
  replicas: 3
  # false lets members share a host, as they must in a cluster with fewer hosts than members.
  onePerHost: true
  # Members save their data to a volume, and stay in the ring when they stop. Choose this when you install.
  persistence:
    # auto: true for a new installation; an upgrade keeps what is there. With plain `helm template`, choose yourself.
    # Without volumes, set `cache: all` or `settings.persist: "off"`.
    enabled: auto
    # At least three times the memory.
    size: 4Gi
    # Empty: the default class.
    storageClassName: ""
    # How long the saving of cache keys may take (shutdown_timeout). The grace period is at least five times this.
    saveSeconds: 60
    # These override `settings` on all nodes, so that the ring does not give up a member that will be back.
    settings:
      on_loss: wait
      auto_remove_after: 15m
  nodeSelector: {}
  tolerations: []
  priorityClassName: ""
  podAnnotations:
    prometheus.io/scrape: "true"
    prometheus.io/port: "7579"

proxies:
  # Both the request and the limit.
  resources: {cpu: 250m, memory: 256Mi}
  # false: the CPU is only requested.
  limitCpu: true
  # These override `settings`.
  settings: {}

# For all nodes: see docs/reference/settings.md.
settings:
  # Gives up what is lost and carries on: see docs/troubleshooting.md#carry-on-after-losses.
  on_loss: continue
  # At least 5 s more than the greatest age of a DNS answer. This allows 30 s in caches, and 10 s to publish a pod.
  auto_remove_after: 45s
  threads: 1
  log_format: json
  # All addresses, for the probe and for Prometheus. The ring page needs `kubectl port-forward`, or a login.
  http_listen: "[::]:7579"

# A Secret whose key users.acl is the acl_file of all nodes: see docs/security.md#users. Empty: none.
aclSecret: ""

# A headless Service through which Prometheus finds the sidecars.
metricsService:
  enabled: true
  annotations:
    prometheus.io/scrape: "true"
    prometheus.io/port: "7579"

# For the Prometheus Operator, which ignores the annotations above.
prometheusOperator:
  # Scrapes all members and sidecars.
  podMonitor: false
  # The alerts of deploy/alerts.yaml.
  rules: false
  # Those by which your Prometheus selects these objects, such as {release: kube-prometheus-stack}.
  labels: {}

# A CronJob that exports all keys to a volume. Its pod has a proxy of its own, which needs a certificate.
export:
  enabled: false
  schedule: "0 3 * * *"
  # A PersistentVolumeClaim that you have created. It needs room for one export more than are kept.
  claimName: ""
  # Older exports are removed after a new one has succeeded.
  keep: 7
  deadlineSeconds: 3600
  # A Secret whose key `password` the export logs in with. Empty: none.
  passwordSecret: ""
  # For `quorate export`, such as [--user=backup, "--match=session:*"].
  extraArgs: []

# Jobs that copy the keys of a running Redis or Valkey, and compare them. You start them with `kubectl create job`:
# see docs/kubernetes.md#import-from-redis. Their pods have a proxy of their own, which needs a certificate.
import:
  # A URL without a password, such as redis://old-cache:6379 or rediss://USER@old-cache:6380. Empty: no such Jobs.
  source: ""
  # A Secret whose key `password` is that of the source. Empty: none.
  sourcePasswordSecret: ""
  # A Secret whose key `ca.crt` is the authority of the source's certificate. Empty: the public authorities.
  sourceCaSecret: ""
  # The import goes on to apply the source's writes, until you attach to it and press Ctrl-C.
  follow: false
  # A Secret whose key `password` the Jobs log in to Quorate with. Empty: none.
  passwordSecret: ""
  # For both commands, such as [--user=admin, "--match=session:*"].
  extraArgs: []
  # For `quorate import` alone, such as [--delete-extra] with `follow`.
  importArgs: []
  # For `quorate verify` alone, such as [--repair].
  verifyArgs: []

# A Job that imports a backup. You start it with `kubectl create job`: see docs/kubernetes.md#restore-a-backup.
# It uses the same certificate as the Jobs of `import`.
restore:
  # An export or an RDB file on the volume, such as quorate-20270104T030000Z.resp.zst. Empty: no such Job.
  file: ""
  # The PersistentVolumeClaim. Empty: export.claimName.
  claimName: ""
  # A Secret whose key `password` the Job logs in with. Empty: none.
  passwordSecret: ""
  # For `quorate import`, such as [--user=admin, "--match=session:*"].
  extraArgs: []

# Without cert-manager, create the Secrets yourself: `helm install` prints the commands.
certManager:
  enabled: false
  # An issuer that fills in ca.crt, such as {name: vault, kind: ClusterIssuer}. Empty: the chart creates an authority.
  issuerRef: {}
  duration: 2160h

# Allows Quorate's own traffic. A pod that a policy selects gets no other traffic, so enable this only if your
# applications have policies for theirs.
networkPolicy:
  enabled: false
  # Who may read /metrics.
  monitoringNamespace: monitoring

# For Quorate's containers.
securityContext:
  runAsNonRoot: true
  runAsUser: 65532
  # The files of a Secret belong to this group, so the application's pod needs no fsGroup.
  runAsGroup: 0
  allowPrivilegeEscalation: false
  readOnlyRootFilesystem: true
  capabilities: {drop: [ALL]}
  seccompProfile: {type: RuntimeDefault}
