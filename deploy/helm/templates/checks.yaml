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
{{- fail "access.secret needs tls.enabled=true: without TLS, tokens are refused and anybody can pose as a node" }}
{{- end }}
{{- if and .Values.access.keys (not .Values.access.secret) }}
{{- fail "access.keys needs access.secret, the Secret with access.toml and access.keys" }}
{{- end }}
{{- if ne (empty .Values.restore.file) (empty .Values.restore.claim) }}
{{- fail "a restore needs both restore.claim and restore.file" }}
{{- end }}

{{- if or $settings.credentials (contains "@" (get $settings "main-memory" | toString)) }}
{{- fail "settings go into a ConfigMap, which is not secret: set TRINE_MAIN_MEMORY from a Secret with extraEnv, and use tls and access in place of credentials" }}
{{- end }}
{{- /* A new filter restarts no pod, so a wrong one would show only when a pod cannot start again. */}}
{{- if hasKey $settings "log" }}
{{- range $settings.log | toString | nospace | splitList "," }}
{{- if not (regexMatch "^(?i)(.+=)?(off|error|warn|info|debug|trace)$" .) }}
{{- fail (printf "settings.log has '%s': write LEVEL or TARGET=LEVEL in quotes, with off, error, warn, info, debug or trace" .) }}
{{- end }}
{{- end }}
{{- end }}

{{- $variables := include "trine.variables" . | fromYaml }}
{{- range keys $settings }}
{{- if or (eq . "member") (hasKey $variables (print "TRINE_" (upper . | replace "-" "_"))) }}
{{- fail (printf "settings.%s would have no effect, because the chart sets that flag: use its value in values.yaml" .) }}
{{- end }}
{{- end }}

{{- $limit := (include "trine.resources" . | fromYaml).limits.memory | toString }}
{{- $unit := regexFind "[A-Za-z]*$" $limit }}
{{- $bytes := get (dict "" 1 "k" 1e3 "M" 1e6 "G" 1e9 "T" 1e12 "Ki" 1024 "Mi" 1048576 "Gi" 1073741824 "Ti" 1099511627776) $unit }}
{{- if not $bytes }}
{{- fail (printf "%s of memory has no unit of Kubernetes: write Mi or Gi, such as 2Gi" $limit) }}
{{- else if lt (mulf (trimSuffix $unit $limit) $bytes) (mulf 2 1048576 .Values.memoryMb) }}
{{- fail (printf "%s of memory leaves too little for the state: give at least twice memoryMb, %dMi" $limit (mul 2 .Values.memoryMb)) }}
{{- end }}

{{- /* Empty under `helm template`, which asks no cluster. */}}
{{- $installed := lookup "apps/v1" "StatefulSet" .Release.Namespace $name }}
{{- $before := dig "metadata" "annotations" "trine/founders" $founders $installed | int }}
{{- if ne $before $founders }}
{{- fail (printf "founders is fixed after the install: set founders=%d, and scale with replicas" $before) }}
{{- end }}
{{- $copies := $settings.replicas | default 3 | int }}
{{- if and $replicas (lt $replicas (min $copies (dig "spec" "replicas" 0 $installed))) }}
{{- fail (printf "a cluster does not shrink below its %d copies: keep replicas, or stop it with replicas=0" $copies) }}
{{- end }}
{{- if and (or .Values.restore.file .Values.recover.claim) (dig "spec" "replicas" 0 $installed) }}
{{- fail "restore and recover make a new cluster: uninstall the running one first" }}
{{- end }}
