{{- range .Values.applications }}
{{- if not .containers }}
---
# No pod reads this. It holds the patch for kubectl or Kustomize.
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ .name }}-quorate-sidecar
  namespace: {{ $.Release.Namespace | quote }}
  labels: {{- include "quorate.labels" $ | nindent 4 }}
data:
  patch: |
    {{- include "quorate.patch" (dict "chart" $ "name" .name) | nindent 4 }}
{{- end }}
{{- end }}
