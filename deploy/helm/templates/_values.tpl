{{/* "true" if `lookup` reaches a cluster, where even an empty list has fields. Argo CD and `helm template` reach none. */}}
{{- define "trine.seesCluster" -}}
{{ if lookup "apps/v1" "StatefulSet" .Release.Namespace "" }}true{{ end }}
{{- end }}

{{/* The `spec` of each pod of a node that exists, as JSON. */}}
{{- define "trine.installedPods" -}}
{{ $selector := include "trine.selector" (list . "node") | fromYaml -}}
{{ $specs := list -}}
{{ range (lookup "v1" "Pod" .Release.Namespace "").items -}}
{{ $labels := .metadata.labels | default dict -}}
{{ if deepEqual (merge (deepCopy $selector) $labels) $labels }}{{ $specs = append $specs .spec }}{{ end -}}
{{ end -}}
{{ toJson $specs }}
{{- end }}

{{/* The installed `settings`, as JSON. */}}
{{- define "trine.installedSettings" -}}
{{ $settings := dict -}}
{{ range lookup "v1" "ConfigMap" .Release.Namespace (include "trine.name" .) | dig "data" "trine.toml" "" | splitList "\n" -}}
{{ $line := splitn "=" 2 . -}}
{{ $_ := set $settings (trim $line._0) ($line._1 | default "" | printf "[%s]" | fromJsonArray | first) -}}
{{ end -}}
{{ toJson $settings }}
{{- end }}

{{/* "restore" or "recover" while Jobs make a new cluster and no node runs. */}}
{{- define "trine.making" -}}
{{ if .Values.restore.file }}restore{{ else if .Values.recover.claim }}recover{{ end }}
{{- end }}

{{/* Takes a key of `settings` or the name of a variable. A node reads all spellings as this flag. */}}
{{- define "trine.flag" -}}
{{ regexReplaceAll "^(--)*(trine-)*" (lower . | replace "_" "-") "" }}
{{- end }}

{{/* Takes settings, variables and a flag. Gives the value that a node reads, or nothing. */}}
{{- define "trine.given" -}}
{{ $flag := last . -}}
{{ $given := "" -}}
{{ range $key, $value := first . -}}
{{ if eq (include "trine.flag" $key) $flag }}{{ $given = join " " $value }}{{ end -}}
{{ end -}}
{{ range index . 1 -}}
{{ if eq .name (print "TRINE_" (upper $flag | replace "-" "_")) -}}
{{ $given = .valueFrom | empty | ternary .value (toJson .valueFrom) | default $given -}}
{{ end -}}
{{ end -}}
{{ toString $given | trim }}
{{- end }}

{{/* Takes a quantity of Kubernetes. Gives 0 for an unknown unit. */}}
{{- define "trine.bytes" -}}
{{ $unit := regexFind "[A-Za-z]*$" (toString .) -}}
{{ $units := dict "m" 1e-3 "" 1 "k" 1e3 "M" 1e6 "G" 1e9 "T" 1e12 "P" 1e15 "Ki" 0x1p10 "Mi" 0x1p20 "Gi" 0x1p30 "Ti" 0x1p40 "Pi" 0x1p50 -}}
{{ mulf (toString . | trimSuffix $unit) (get $units $unit) | ceil | int64 }}
{{- end }}

{{/* Takes the settings, the variables and the claim of the nodes. Gives the values that cannot change, each in one spelling. */}}
{{- define "trine.fixedOf" -}}
{{ $given := dict -}}
{{ range list "cluster-id" "members" "groups" "replicas" -}}
{{ $_ := set $given . (regexReplaceAll `^\+?0*` (include "trine.given" (list $.settings $.env .) | lower) "") -}}
{{ end -}}
clusterId: {{ get $given "cluster-id" | quote }}
founders: {{ regexSplit `\s+` $given.members -1 | len | quote }}
settings.groups: {{ $given.groups | default 3 | quote }}
settings.replicas: {{ $given.replicas | default 3 | quote }}
storage.size: {{ include "trine.bytes" .claim.resources.requests.storage | quote }}
storage.className: {{ .claim.storageClassName | default "" | quote }}
{{- end }}

{{- define "trine.fixed" -}}
{{ $claim := include "trine.claim" .Values.storage | fromYaml -}}
{{ include "trine.fixedOf" (dict "settings" .Values.settings "env" (include "trine.env" . | fromYamlArray) "claim" $claim) }}
{{- end }}
