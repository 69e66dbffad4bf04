# An application with Quorate as a native sidecar (Kubernetes 1.29 and later): an init container that
# keeps running, starts before the application and stops after it.
#
# It is a StatefulSet, because a node must keep its name when its pod is replaced: the certificates contain
# the names app-0, app-1 and app-2. Adapt the namespace, the image, the application and the sizes.
# For a Deployment, use the chart in deploy/helm.
#
#   quorate certs init --dir certs --cluster shop
#   for n in 0 1 2; do quorate certs issue --dir certs --node app-$n; done
#   kubectl create secret generic quorate-certs --from-file=certs/ca.pem \
#     $(for n in 0 1 2; do echo --from-file=certs/app-$n.pem --from-file=certs/app-$n.key; done)
#   kubectl apply -f deploy/kubernetes/sidecar.yaml
#
# networkpolicy.yaml limits all traffic of these pods. Add that of the application to it before you apply it.
#
# This Secret contains the keys of all nodes, and every pod can read it. With cert-manager each pod has only
# its own key: see deploy/kubernetes/cert-manager/.
#
# To renew certificates, issue them again with --force and replace the Secret (`kubectl create secret ...
# --dry-run=client -o yaml | kubectl apply -f -`). The kubelet updates the files in the pods within about a
# minute, and the nodes reload them without a restart.
apiVersion: v1
kind: Service
metadata:
  name: quorate
  labels: {app.kubernetes.io/name: quorate}
spec:
  # Headless: its name resolves to the addresses of all pods, and nodes find each other through it.
  clusterIP: None
  # Includes nodes that are not ready: they become ready only when other nodes can connect to them.
  publishNotReadyAddresses: true
  selector: {app.kubernetes.io/name: app}
  ports:
    - {name: quic, port: 7479, protocol: UDP}
    - {name: http, port: 7579, protocol: TCP}
---
apiVersion: v1
kind: ServiceAccount
metadata:
  name: app
automountServiceAccountToken: false
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: app
  labels: {app.kubernetes.io/name: app}
spec:
  serviceName: quorate
  # To go below two, scale to two first: see "Plain manifests" in docs/kubernetes.md.
  replicas: 3
  # Starts all pods at the same time, because nodes become ready only when a quorum is running. Rolling
  # updates still replace one pod at a time. They may go on while another pod is down, so preStop waits
  # for missing members.
  podManagementPolicy: Parallel
  updateStrategy: {type: RollingUpdate}
  minReadySeconds: 5
  selector:
    matchLabels: {app.kubernetes.io/name: app}
  template:
    metadata:
      labels: {app.kubernetes.io/name: app}
      annotations:
        prometheus.io/scrape: "true"
        prometheus.io/port: "7579"
        cluster-autoscaler.kubernetes.io/safe-to-evict-local-volumes: quorate-tmp
    spec:
      serviceAccountName: app
      automountServiceAccountToken: false
      # Kubernetes would set variables for the Service `quorate` that begin with QUORATE_, as settings do.
      enableServiceLinks: false
      # Time for the application to stop, and then for Quorate.
      terminationGracePeriodSeconds: 300
      securityContext:
        runAsNonRoot: true
        runAsUser: 65532
        runAsGroup: 65532
        # Makes the Secret readable by the group. Quorate accepts such a key file if root owns it.
        fsGroup: 65532
        seccompProfile: {type: RuntimeDefault}
      # Puts the pods, and so the replicas of a key, on different machines and in different zones.
      affinity:
        podAntiAffinity:
          preferredDuringSchedulingIgnoredDuringExecution:
            - weight: 100
              podAffinityTerm:
                topologyKey: kubernetes.io/hostname
                labelSelector:
                  matchLabels: {app.kubernetes.io/name: app}
            - weight: 100
              podAffinityTerm:
                topologyKey: topology.kubernetes.io/zone
                labelSelector:
                  matchLabels: {app.kubernetes.io/name: app}
      initContainers:
        - name: quorate
          image: quorate:0.5.0
          restartPolicy: Always
          args: ["run", "--config", "/etc/quorate/quorate.toml"]
          env:
            - name: QUORATE_NODE
              valueFrom: {fieldRef: {fieldPath: metadata.name}}
            - name: POD_IP
              valueFrom: {fieldRef: {fieldPath: status.podIP}}
            # The brackets suit IPv4 and IPv6.
            - {name: QUORATE_QUIC_LISTEN, value: "[$(POD_IP)]:7479"}
            - {name: QUORATE_CERT_FILE, value: /etc/quorate/certs/$(QUORATE_NODE).pem}
            - {name: QUORATE_KEY_FILE, value: /etc/quorate/certs/$(QUORATE_NODE).key}
            # Two of these begin the ring, so pods that do not see each other yet cannot begin two. Leave it
            # as it is when you scale. Only for a first start with one replica, name app-0 alone.
            - {name: QUORATE_BIRTH, value: "app-0,app-1,app-2"}
            - {name: RUNTIME_DIRECTORY, value: /run/quorate}
          ports:
            - {name: quic, containerPort: 7479, protocol: UDP}
            - {name: background, containerPort: 7480, protocol: UDP}
            - {name: http, containerPort: 7579, protocol: TCP}
          # The application starts when the node serves, or after 30 s without a ring.
          startupProbe:
            exec: {command: [/usr/bin/quorate, health, --started]}
            periodSeconds: 1
            timeoutSeconds: 3
            failureThreshold: 60
          # It stays true once the node has joined, so an outage of the cache takes no pod out of its Service.
          readinessProbe:
            httpGet: {path: /joinedz, port: http}
            failureThreshold: 15
            periodSeconds: 2
            timeoutSeconds: 2
          livenessProbe:
            exec: {command: [/usr/bin/quorate, health]}
            periodSeconds: 10
            timeoutSeconds: 5
            failureThreshold: 3
            # A node that hangs is replaced at once, not after the pod's grace period.
            terminationGracePeriodSeconds: 15
          lifecycle:
            preStop:
              # Runs when the pod begins to stop, while the application is still running. The other nodes copy
              # the data of this one, which still serves its application. After the application has ended,
              # SIGTERM stops the node.
              exec: {command: [/usr/bin/quorate, ring, leave, --before-stop]}
          resources:
            # As much as the limit: a cache fills up, and pods above their request are evicted first.
            requests: {cpu: 250m, memory: 1Gi}
            # The node evicts records before it uses 80 % of this (max_memory).
            limits: {memory: 1Gi}
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
          volumeMounts:
            - {name: quorate-config, mountPath: /etc/quorate/quorate.toml, subPath: quorate.toml, readOnly: true}
            # No subPath here: such a mount is not updated when the Secret changes.
            - {name: quorate-certs, mountPath: /etc/quorate/certs, readOnly: true}
            - {name: quorate-data, mountPath: /var/lib/quorate}
            - {name: quorate-run, mountPath: /run/quorate}
            - {name: quorate-tmp, mountPath: /tmp}
      containers:
        - name: app
          # The application, which connects to 127.0.0.1:7379 with any Redis client.
          image: redis:8-alpine
          command: ["sh", "-c", "while sleep 5; do redis-cli -p 7379 set seen \"$(hostname) $(date)\"; done"]
          resources:
            requests: {cpu: 50m, memory: 32Mi}
            limits: {memory: 64Mi}
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
      volumes:
        - name: quorate-config
          configMap: {name: quorate-config}
        - name: quorate-certs
          secret: {secretName: quorate-certs, defaultMode: 0400}
        - name: quorate-run
          emptyDir: {medium: Memory, sizeLimit: 1Mi}
        # For the temporary files of import, export and verify. On disk, because they can be larger than the pod's memory.
        - name: quorate-tmp
          emptyDir: {}
  # For the member table and hints. The data itself is in memory.
  volumeClaimTemplates:
    - metadata:
        name: quorate-data
      spec:
        accessModes: [ReadWriteOnce]
        resources: {requests: {storage: 1Gi}}
---
apiVersion: v1
kind: ConfigMap
metadata:
  name: quorate-config
data:
  quorate.toml: |
    cluster = "shop"
    data_dir = "/var/lib/quorate"
    ca_file = "/etc/quorate/certs/ca.pem"
    # The network policy must allow it.
    quic_background_port = 7480
    # Resolved repeatedly, because the pods behind the name change.
    seeds = ["quorate:7479"]
    # To give up lost pods without an administrator (docs/troubleshooting.md#carry-on-after-losses):
    # on_loss = "continue"
    # auto_remove_after = "45s"
    # discovery = ["quorate:7479"]
    # Redis clients of this pod only.
    resp_listen = "127.0.0.1:7379"
    # Without a CPU limit, there would be one for each processor of the host.
    threads = 1
    # For the kubelet and Prometheus: health and metrics, read-only.
    http_listen = "[::]:7579"
    log_format = "json"
---
# Kubernetes evicts no pod that two budgets select: if the application has one, keep only one of them.
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: app
spec:
  maxUnavailable: 1
  # A pod that has crashed must not block a drain. One whose member still runs hands over its data before it stops.
  unhealthyPodEvictionPolicy: AlwaysAllow
  selector:
    matchLabels: {app.kubernetes.io/name: app}
