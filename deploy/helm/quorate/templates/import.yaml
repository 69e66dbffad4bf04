{{- if (.Values.import).source }}
{{- $import := .Values.import }}
{{- if regexMatch "://[^@]*:.*@" $import.source }}{{ fail "import.source: put the password into import.sourcePasswordSecret" }}{{ end }}
{{- $files := list
  (dict "option" "source-password-file" "secret" $import.sourcePasswordSecret "key" "password")
  (dict "option" "source-ca-file" "secret" $import.sourceCaSecret "key" "ca.crt")
  (dict "option" "password-file" "secret" $import.passwordSecret "key" "password")
}}
{{- $shared := prepend ($import.extraArgs | default list) $import.source }}
{{- $args := concat (list "import") $shared (ternary (list "--follow") list ($import.follow | default false)) ($import.importArgs | default list) }}
{{ include "quorate.manualJob" (dict "chart" . "role" "import" "args" $args "files" $files "terminal" $import.follow) }}
---
{{- $args = concat (list "verify") $shared ($import.verifyArgs | default list) }}
{{ include "quorate.manualJob" (dict "chart" . "role" "verify" "args" $args "files" $files) }}
{{- end }}
