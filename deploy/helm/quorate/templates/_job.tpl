{{/* The pod of a Job that runs `quorate` beside a proxy of its own. Takes
  chart     this chart's context
  workload  the name whose certificate the proxy uses
  suffix    ends the proxy's name, if that has no room for the pod's UID
  role      the pod's label, and the name of the container
  args      the arguments
and optionally
  files     options that name a file: each has the `option`, and the `secret` and `key` of the file. No Secret: no option.
            The Secret is mounted in /etc/quorate, under the option's name or as `directory`
  claim     the volume at /exports, as a `persistentVolumeClaim`
  terminal  whether `kubectl attach` can send Ctrl-C */}}
{{- define "quorate.jobPod" -}}
{{- $node := dict "chart" .chart "role" "proxy" "name" .workload -}}
{{- /* The certificate covers only names that begin with the workload's, and a Job that is created by hand can have any name.
A node's name has at most 63 characters, and a UID has 36. Where that does not fit, Jobs take turns on one name. */ -}}
{{- $_ := set $node "nodeName" (print .workload "-" (ternary "$(POD_UID)" .suffix (le (len .workload) 26))) -}}
{{- $sidecar := include "quorate.container" $node | fromYaml -}}
{{- $pod := include "quorate.podSpec" $node | fromYaml -}}
{{- $files := list -}}
{{- range .files }}{{ if .secret }}{{ $files = append $files . }}{{ end }}{{ end -}}
metadata:
  labels:
    quorate/ring: {{ include "quorate.name" .chart }}
    # Not `proxy`, which the Service for metrics selects.
    quorate/role: {{ .role }}
spec:
  restartPolicy: Never
  automountServiceAccountToken: false
  enableServiceLinks: false
  # Makes a new volume writable. The policy keeps earlier exports private.
  securityContext: {fsGroup: 65532, fsGroupChangePolicy: OnRootMismatch}
  initContainers:
    - {{ set $sidecar "restartPolicy" "Always" | toYaml | indent 6 | trim }}
  containers:
    - name: {{ .role }}
      image: {{ quote $sidecar.image }}
      imagePullPolicy: {{ $sidecar.imagePullPolicy }}
      args:
        {{- range .args }}
        - {{ quote . }}
        {{- end }}
        {{- range $files }}
        - --{{ .option }}=/etc/quorate/{{ .directory | default .option }}/{{ .key }}
        {{- end }}
      {{- if .terminal }}
      stdin: true
      tty: true
      {{- end }}
      resources: {{- toYaml $sidecar.resources | nindent 8 }}
      securityContext: {{- toYaml .chart.Values.securityContext | nindent 8 }}
      volumeMounts:
        - {name: quorate-tmp, mountPath: /tmp}
        {{- with .claim }}
        - {name: exports, mountPath: /exports, readOnly: {{ .readOnly | default false }}}
        {{- end }}
        {{- range $files }}
        - {name: {{ .option }}, mountPath: /etc/quorate/{{ .directory | default .option }}, readOnly: true}
        {{- end }}
  volumes:
    {{- toYaml $pod.volumes | nindent 4 }}
    {{- with .claim }}
    - name: exports
      persistentVolumeClaim: {{ toJson . }}
    {{- end }}
    {{- range $files }}
    - name: {{ .option }}
      secret: {secretName: {{ quote .secret }}, defaultMode: 288}
    {{- end }}
  {{- with $pod.imagePullSecrets }}
  imagePullSecrets: {{ toJson . }}
  {{- end }}
{{- end }}

{{/* A Job that only `kubectl create job --from=cronjob/ROLE-RING` starts. Takes what "quorate.jobPod" does, but for `workload`
and `suffix`. As a Job of the release, it would run again when Helm or Argo CD replaces it, and overwrite newer keys. */}}
{{- define "quorate.manualJob" -}}
apiVersion: batch/v1
kind: CronJob
metadata:
  name: {{ .role }}-{{ include "quorate.shortName" .chart }}
  namespace: {{ .chart.Release.Namespace | quote }}
  labels: {{- include "quorate.labels" .chart | nindent 4 }}
spec:
  suspend: true
  # The 31st of February, so that it does not run if it is resumed either.
  schedule: "0 0 31 2 *"
  jobTemplate:
    spec:
      # A second run must be a decision: the application may have begun to write.
      backoffLimit: 0
      template:
        {{- $workload := dict "workload" (include "quorate.importName" .chart) "suffix" .role }}
        {{- include "quorate.jobPod" (merge $workload .) | nindent 8 }}
{{- end }}
