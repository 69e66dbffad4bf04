{{- if .Values.networkPolicy.enabled }}
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: {{ include "quorate.name" . }}
  namespace: {{ $.Release.Namespace | quote }}
  labels: {{- include "quorate.labels" $ | nindent 4 }}
spec:
  podSelector: &nodes
    matchLabels: {quorate/ring: {{ include "quorate.name" . }}}
  policyTypes: [Ingress, Egress]
  ingress:
    - from:
        - podSelector: *nodes
      ports: &quic
        - {port: 7479, protocol: UDP}
        - {port: 7480, protocol: UDP}
    - from:
        - namespaceSelector:
            matchLabels: {kubernetes.io/metadata.name: {{ quote .Values.networkPolicy.monitoringNamespace }}}
      ports:
        - {port: 7579, protocol: TCP}
  egress:
    - to:
        - podSelector: *nodes
      ports: *quic
    # DNS, for discovery. To any address, because the resolver may run on the host.
    - ports:
        - {port: 53, protocol: UDP}
        - {port: 53, protocol: TCP}
{{- if (.Values.import).source }}
---
# To any address and port, because a Sentinel or a node of a Redis Cluster names other servers.
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: {{ include "quorate.importName" . }}
  namespace: {{ $.Release.Namespace | quote }}
  labels: {{- include "quorate.labels" $ | nindent 4 }}
spec:
  podSelector:
    matchLabels: {quorate/ring: {{ include "quorate.name" . }}}
    matchExpressions:
      - {key: quorate/role, operator: In, values: [import, verify]}
  policyTypes: [Egress]
  egress:
    - ports:
        - {protocol: TCP}
{{- end }}
{{- end }}
