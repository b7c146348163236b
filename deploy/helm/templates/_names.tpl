{{- define "trine.name" -}}
{{ .Values.fullnameOverride | default (contains "trine" .Release.Name | ternary .Release.Name (print .Release.Name "-trine")) }}
{{- end }}

{{- define "trine.domain" -}}
{{ .Release.Namespace }}.svc.{{ .Values.clusterDomain }}
{{- end }}

{{/* Two aliases of this chart in one release are two clusters. */}}
{{- define "trine.clusterId" -}}
{{ $alias := eq .Chart.Name "trine" | ternary "" (print "/" .Chart.Name) -}}
{{ .Values.clusterId | default (print .Release.Namespace "/" .Release.Name $alias | sha256sum | trunc 16) }}
{{- end }}

{{/* The DNS name of a node, with {} for its ordinal. */}}
{{- define "trine.host" -}}
{{ include "trine.name" . }}-{}.{{ include "trine.name" . }}-nodes.{{ include "trine.domain" . }}
{{- end }}

{{- define "trine.memberPattern" -}}
{{ $host := include "trine.host" . -}}
node{},{{ $host }}:4101,{{ $host }}:4201,{{ $host }}:9000
{{- end }}

{{/* The founders as members, with spaces between them. */}}
{{- define "trine.founders" -}}
{{ range until (int .Values.founders) }}{{ if . }} {{ end }}{{ include "trine.memberPattern" $ | replace "{}" (toString .) }}{{ end }}
{{- end }}

{{/* Takes the root and a component. */}}
{{- define "trine.selector" -}}
app.kubernetes.io/name: {{ (first .).Chart.Name | quote }}
app.kubernetes.io/instance: {{ (first .).Release.Name | quote }}
app.kubernetes.io/component: {{ last . }}
{{- end }}

{{/* Takes the root, the end of the object's name, and a component. The labels come last, so that more can follow. */}}
{{- define "trine.metadata" -}}
{{ $root := first . -}}
name: {{ include "trine.name" $root }}{{ index . 1 }}
namespace: {{ $root.Release.Namespace | quote }}
labels:
  {{- include "trine.selector" . | nindent 2 }}
  app.kubernetes.io/version: {{ $root.Chart.AppVersion | quote }}
  app.kubernetes.io/managed-by: {{ $root.Release.Service }}
{{- end }}
