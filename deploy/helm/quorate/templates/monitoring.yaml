{{- $operator := .Values.prometheusOperator | default dict }}
{{- $labels := mergeOverwrite (include "quorate.labels" . | fromYaml) ($operator.labels | default dict) }}
{{- if $operator.podMonitor }}
---
apiVersion: monitoring.coreos.com/v1
kind: PodMonitor
metadata:
  name: {{ include "quorate.name" . }}
  namespace: {{ $.Release.Namespace | quote }}
  labels: {{- toYaml $labels | nindent 4 }}
spec:
  selector:
    matchLabels: {quorate/ring: {{ include "quorate.name" . }}}
    # The pod of an export is gone a moment later, and must not count as a node that is down.
    matchExpressions: [{key: quorate/role, operator: In, values: [member, proxy]}]
  podMetricsEndpoints:
    # Prometheus also finds the ports of sidecars.
    - {port: quorate-http, path: /metrics}
{{- end }}
{{- if $operator.rules }}
---
apiVersion: monitoring.coreos.com/v1
kind: PrometheusRule
metadata:
  name: {{ include "quorate.name" . }}
  namespace: {{ $.Release.Namespace | quote }}
  labels: {{- toYaml $labels | nindent 4 }}
spec: {{- .Files.Get "alerts.yaml" | fromYaml | toYaml | nindent 2 }}
{{- end }}
