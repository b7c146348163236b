{{- /* The rules about values that values.schema.json cannot state. This file renders no object. */}}
{{- $name := include "trine.name" . }}
{{- $replicas := int .Values.replicas }}
{{- $settings := .Values.settings | default dict }}
{{- $founders := int .Values.founders }}

{{- /* The name of a CronJob has at most 52 characters. */}}
{{- if not (regexMatch "^[a-z][a-z0-9-]{0,44}$" $name) }}
{{- fail (printf "%s cannot name the objects: set fullnameOverride to a letter and up to 44 letters, digits and dashes" $name) }}
{{- end }}
{{- if and $replicas (lt $replicas $founders) }}
{{- fail (printf "replicas must be 0, or at least founders (%d); for a smaller new cluster, set founders=%d too" $founders $replicas) }}
{{- end }}
{{- if and (eq $founders 1) (gt $replicas 1) }}
{{- fail "a set with one founder does not grow: restore its backup into a release with founders=3" }}
{{- end }}
{{- if and .Values.tls.enabled (gt $replicas (int .Values.tls.nodes)) }}
{{- fail (printf "each node needs a certificate: raise tls.nodes to %d" $replicas) }}
{{- end }}
{{- if and .Values.access.secret (not .Values.tls.enabled) }}
{{- fail "access.secret needs tls.enabled=true: without TLS, tokens are refused" }}
{{- end }}
{{- if and .Values.access.keys (not .Values.access.secret) }}
{{- fail "access.keys needs access.secret, the Secret with access.toml and access.keys" }}
{{- end }}
{{- if and (.Values.credentials).secret (include "trine.ownSecret" .) }}
{{- fail "credentials.secret is set, and extraEnv or settings give the nodes a secret too: keep one of them" }}
{{- end }}
{{- range .Values.extraEnv }}
{{- if eq .name "TRINE_OPEN_PORT" }}
{{- fail "the chart sets TRINE_OPEN_PORT: take it out of extraEnv, and list the ports in openPorts" }}
{{- else if and (eq .name "TRINE_CREDENTIALS") (not .value) (not .valueFrom) (include "trine.secretRef" $) }}
{{- fail "TRINE_CREDENTIALS in extraEnv is empty: take it out, and list the ports that need no secret in openPorts" }}
{{- end }}
{{- end }}
{{- if ne (empty .Values.restore.file) (empty .Values.restore.claim) }}
{{- fail "a restore needs both restore.claim and restore.file" }}
{{- end }}
{{- if and .Values.restore.file .Values.recover.claim }}
{{- fail "restore and recover each make a new cluster: set one of them" }}
{{- end }}
{{- with .Values.recover.from }}
{{- if not $.Values.recover.claim }}
{{- fail "recover.from needs recover.claim, the claim that gets the new cluster" }}
{{- else if has $.Values.recover.claim . }}
{{- fail (printf "recover.from lists only the other claims: take %s out of it" $.Values.recover.claim) }}
{{- end }}
{{- end }}

{{- $ours := list "member" "open-port" }}
{{- range include "trine.variables" . | fromYaml | keys }}{{ $ours = append $ours (include "trine.flag" .) }}{{ end }}
{{- $seen := dict }}
{{- range $key, $value := $settings }}
{{- $flag := include "trine.flag" $key }}
{{- $text := join " " $value }}
{{- if not (regexMatch "^[A-Za-z0-9_-]+$" $key) }}
{{- fail (printf "settings has the key %q: write the name of a flag, such as cache-mb" $key) }}
{{- end }}
{{- if hasKey $seen $flag }}
{{- fail (printf "settings.%s and settings.%s are one flag: keep one of them" (get $seen $flag) $key) }}
{{- end }}
{{- $_ := set $seen $flag $key }}
{{- if has $flag $ours }}
{{- fail (printf "settings.%s would have no effect, because the chart sets that flag: use its value in values.yaml" $key) }}
{{- end }}
{{- if or (and (eq $flag "credentials") $text) (and (eq $flag "main-memory") (regexMatch "(?i)@|[?&]pass" $text)) }}
{{- fail "settings go into a ConfigMap, which is not secret: set TRINE_MAIN_MEMORY from a Secret with extraEnv, and name the Secret with the cluster's secret in credentials.secret" }}
{{- end }}
{{- /* A new filter restarts no pod, so a wrong one would show only when a pod cannot start again. */}}
{{- if eq $flag "log" }}
{{- range nospace $text | splitList "," }}
{{- if not (regexMatch "^(?i)(.+=)?(off|error|warn|info|debug|trace)$" .) }}
{{- fail (printf "settings.log has '%s': write LEVEL or TARGET=LEVEL in quotes, with off, error, warn, info, debug or trace" .) }}
{{- end }}
{{- end }}
{{- end }}
{{- end }}

{{- $limit := (include "trine.resources" . | fromYaml).limits.memory | toString }}
{{- $bytes := include "trine.bytes" $limit | int64 }}
{{- if not $bytes }}
{{- fail (printf "%s of memory has no unit of Kubernetes: write Mi or Gi, such as 2Gi" $limit) }}
{{- else if lt $bytes (mul 2 1048576 .Values.memoryMb) }}
{{- fail (printf "%s of memory leaves too little for the state: give at least twice memoryMb, %dMi" $limit (mul 2 .Values.memoryMb)) }}
{{- end }}
