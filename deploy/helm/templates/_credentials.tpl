{{/*
Where the cluster's secret comes from. That follows from the values alone, so every tool renders the same pods.
`credentials` may be absent, because `helm upgrade --reuse-values` keeps the defaults of the installed chart.
*/}}

{{/* Takes `settings` and `env`. Gives the source of their secret as JSON, or nothing. Never gives the secret itself. */}}
{{- define "trine.secretOf" -}}
{{ $source := dict -}}
{{ with include "trine.given" (list .settings .env "credentials-file") }}{{ $source = dict "file" . }}{{ end -}}
{{ range .env -}}
{{ if and (eq .name "TRINE_CREDENTIALS") (or .valueFrom .value) -}}
{{ $source = .valueFrom | default (dict "digest" (toString .value | trim | sha256sum)) -}}
{{ end -}}
{{ end -}}
{{ with $source }}{{ toJson . }}{{ end }}
{{- end }}

{{/* Takes such a source. Gives the digest of its secret, or nothing if the chart cannot read it. */}}
{{- define "trine.digestOf" -}}
{{ $source := last . | fromJson -}}
{{ with $source.secretKeyRef -}}
{{ with lookup "v1" "Secret" (first $).Release.Namespace .name | dig "data" .key "" }}{{ b64dec . | trim | sha256sum }}{{ end -}}
{{ else -}}
{{ $source.digest | default "" -}}
{{ end -}}
{{- end }}

{{/* Takes `settings` and `env`. Gives the ports on which they do not demand TLS, as JSON. */}}
{{- define "trine.plainPortsOf" -}}
{{ $ports := list -}}
{{ range list "client" "peer" "http" -}}
{{ if ne (include "trine.given" (list $.settings $.env (print "tls-" .))) "demand" }}{{ $ports = append $ports . }}{{ end -}}
{{ end -}}
{{ if and (has "http" $ports) (include "trine.given" (list .settings .env "listen-sqs")) }}{{ $ports = append $ports "sqs" }}{{ end -}}
{{ toJson $ports }}
{{- end }}

{{- define "trine.plainPorts" -}}
{{ include "trine.plainPortsOf" (dict "settings" .Values.settings "env" (include "trine.env" . | fromYamlArray)) }}
{{- end }}

{{/* The source of a secret that `extraEnv` or `settings` give. */}}
{{- define "trine.ownSecret" -}}
{{ include "trine.secretOf" (dict "settings" .Values.settings "env" .Values.extraEnv) }}
{{- end }}

{{/* The name of the Secret that the chart generates, if the release uses that one. */}}
{{- define "trine.generated" -}}
{{ if and (not (.Values.credentials).secret) (not (include "trine.ownSecret" .)) (include "trine.plainPorts" . | fromJsonArray) -}}
{{ include "trine.name" . }}-credentials
{{- end }}
{{- end }}

{{/* The `valueFrom` of the variable that the chart adds, as JSON, or nothing. */}}
{{- define "trine.secretRef" -}}
{{ with (.Values.credentials).secret | default (include "trine.generated" .) -}}
{{ dict "secretKeyRef" (dict "name" . "key" (($.Values.credentials).key | default "secret")) | toJson }}
{{- end }}
{{- end }}

{{/* The source of the nodes' secret, whoever gives it. */}}
{{- define "trine.secret" -}}
{{ include "trine.secretRef" . | default (include "trine.ownSecret" .) }}
{{- end }}

{{/* The open ports on which the nodes listen, with spaces between them. */}}
{{- define "trine.openPorts" -}}
{{ $hasSqs := include "trine.given" (list .Values.settings (include "trine.env" . | fromYamlArray) "listen-sqs") -}}
{{ without (.Values.openPorts | default list) (empty $hasSqs | ternary "sqs" "") | sortAlpha | join " " }}
{{- end }}
