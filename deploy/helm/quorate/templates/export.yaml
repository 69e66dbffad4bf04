{{- if (.Values.export).enabled }}
{{- $node := dict "chart" . "role" "proxy" "name" (include "quorate.exportName" .) }}
{{- /* The certificate covers only names that begin with the CronJob's, and a Job that is created by hand can have any name.
A node's name has at most 63 characters, and a UID has 36. Where that does not fit, exports take turns on one name. */}}
{{- $_ := set $node "nodeName" (print $node.name (ternary "-$(POD_UID)" "-job" (le (len $node.name) 26))) }}
{{- $sidecar := include "quorate.container" $node | fromYaml }}
{{- $pod := include "quorate.podSpec" $node | fromYaml }}
apiVersion: batch/v1
kind: CronJob
metadata:
  name: {{ $node.name }}
  namespace: {{ $.Release.Namespace | quote }}
  labels: {{- include "quorate.labels" $ | nindent 4 }}
spec:
  schedule: {{ quote .Values.export.schedule }}
  concurrencyPolicy: Forbid
  jobTemplate:
    spec:
      backoffLimit: 3
      activeDeadlineSeconds: {{ int .Values.export.deadlineSeconds }}
      template:
        metadata:
          labels:
            quorate/ring: {{ include "quorate.name" . }}
            # Not `proxy`, which the Service for metrics selects.
            quorate/role: export
        spec:
          restartPolicy: Never
          automountServiceAccountToken: false
          enableServiceLinks: false
          # Makes a new volume writable. The policy keeps earlier exports private.
          securityContext: {fsGroup: 65532, fsGroupChangePolicy: OnRootMismatch}
          initContainers:
            - {{ set $sidecar "restartPolicy" "Always" | toYaml | indent 14 | trim }}
          containers:
            - name: export
              image: {{ quote $sidecar.image }}
              imagePullPolicy: {{ $sidecar.imagePullPolicy }}
              args:
                - export
                - /exports
                - --compress
                - --keep={{ int .Values.export.keep }}
                {{- if .Values.export.passwordSecret }}
                - --password-file=/etc/quorate/export/password
                {{- end }}
                {{- range .Values.export.extraArgs }}
                - {{ quote . }}
                {{- end }}
              resources: {{- toYaml $sidecar.resources | nindent 16 }}
              securityContext: {{- toYaml .Values.securityContext | nindent 16 }}
              volumeMounts:
                - {name: exports, mountPath: /exports}
                {{- if .Values.export.passwordSecret }}
                - {name: password, mountPath: /etc/quorate/export, readOnly: true}
                {{- end }}
          volumes:
            {{- toYaml $pod.volumes | nindent 12 }}
            - name: exports
              persistentVolumeClaim:
                claimName: {{ required "export.claimName: name a PersistentVolumeClaim" .Values.export.claimName | quote }}
            {{- with .Values.export.passwordSecret }}
            - name: password
              secret: {secretName: {{ quote . }}, defaultMode: 288}
            {{- end }}
          {{- with $pod.imagePullSecrets }}
          imagePullSecrets: {{ toJson . }}
          {{- end }}
{{- end }}
