{{- if include "quorate.hasBudget" . }}
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: {{ include "quorate.name" . }}
  namespace: {{ $.Release.Namespace | quote }}
  labels: {{- include "quorate.labels" $ | nindent 4 }}
spec:
  maxUnavailable: 1
  # A pod that has crashed must not block a drain. One whose member still runs hands over its data before it stops.
  unhealthyPodEvictionPolicy: AlwaysAllow
  selector:
    matchLabels: {{- include "quorate.memberLabels" . | nindent 6 }}
{{- end }}
