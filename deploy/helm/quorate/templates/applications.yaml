{{- define "quorate.application" -}}
apiVersion: apps/v1
kind: Deployment
metadata:
  name: {{ quote .application.name }}
  namespace: {{ quote .namespace }}
spec:
  {{- if hasKey .application "replicas" }}
  replicas: {{ .application.replicas }}
  {{- end }}
  selector:
    matchLabels: {app.kubernetes.io/name: {{ quote .application.name }}}
  template:
    metadata:
      labels: {app.kubernetes.io/name: {{ quote .application.name }}}
    spec:
      automountServiceAccountToken: false
      containers: {{- toYaml .application.containers | nindent 8 }}
{{- end }}

{{- range .Values.applications }}
{{- if .containers }}
{{- $deployment := include "quorate.application" (dict "application" . "namespace" $.Release.Namespace) }}
---
{{ include "quorate.withSidecar" (dict "chart" $ "deployment" $deployment) }}
{{- end }}
{{- end }}
