{{- if eq .Values.layout "proxy" }}
{{- $node := dict "chart" . "role" "member" "name" (include "quorate.name" .) }}
{{- if include "quorate.hasVolumes" . }}{{ $_ := set $node "persistence" .Values.members.persistence }}{{ end }}
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ $node.name }}
  namespace: {{ $.Release.Namespace | quote }}
  labels: {{- include "quorate.labels" $ | nindent 4 }}
spec:
  serviceName: {{ $node.name }}
  replicas: {{ .Values.members.replicas }}
  # Lost pods are replaced without waiting for each other. A rollout still replaces one at a time.
  podManagementPolicy: Parallel
  selector:
    matchLabels: {{- include "quorate.memberLabels" . | nindent 6 }}
  template:
    metadata:
      labels:
        {{- include "quorate.labels" . | nindent 8 }}
        {{- include "quorate.memberLabels" . | nindent 8 }}
      annotations:
        quorate/config: {{ include "quorate.config" $node | sha256sum | quote }}
        {{- $annotations := dict (include "quorate.safeToEvict" .) (ternary "quorate-tmp" "quorate-data,quorate-tmp" (hasKey $node "persistence")) }}
        {{- range $key, $value := mergeOverwrite $annotations (.Values.members.podAnnotations | default dict) }}
        {{ quote $key }}: {{ quote $value }}
        {{- end }}
    spec:
      automountServiceAccountToken: false
      enableServiceLinks: false
      {{- range $key, $value := pick .Values.members "nodeSelector" "tolerations" "priorityClassName" }}
      {{- if $value }}
      {{ $key }}: {{ toJson $value }}
      {{- end }}
      {{- end }}
      containers:
        - {{ include "quorate.container" $node | indent 10 | trim }}
      {{- include "quorate.podSpec" $node | nindent 6 }}
  {{- with $node.persistence }}
      # Makes a new volume writable. The policy keeps saved data private when the volume is mounted again.
      securityContext: {fsGroup: 65532, fsGroupChangePolicy: OnRootMismatch}
  volumeClaimTemplates:
    - metadata: {name: quorate-data}
      spec:
        accessModes: [ReadWriteOnce]
        resources:
          requests: {storage: {{ quote .size }}}
        {{- with .storageClassName }}
        storageClassName: {{ quote . }}
        {{- end }}
  {{- end }}
{{- end }}
