{{/* What all pods have in common. */}}
{{- define "trine.pod" -}}
{{/* The links of a Service named trine would be variables that begin with TRINE_. */ -}}
enableServiceLinks: false
securityContext: {{- toYaml .Values.podSecurityContext | nindent 2 }}
{{- range $key, $value := pick .Values "imagePullSecrets" "nodeSelector" "tolerations" "priorityClassName" }}
{{- if $value }}
{{ dict $key $value | toYaml }}
{{- end }}
{{- end }}
{{- end }}

{{/* Takes the root, the annotations and a component. */}}
{{- define "trine.podMetadata" -}}
labels: {{- merge (include "trine.selector" . | fromYaml) ((first .).Values.podLabels | default dict) | toYaml | nindent 2 }}
annotations: {{- index . 1 | toYaml | nindent 2 }}
{{- end }}

{{- define "trine.container" -}}
image: "{{ .Values.image.repository }}:{{ .Values.image.tag | default .Chart.AppVersion }}"
imagePullPolicy: {{ .Values.image.pullPolicy }}
terminationMessagePolicy: FallbackToLogsOnError
securityContext:
  allowPrivilegeEscalation: false
  readOnlyRootFilesystem: true
  capabilities:
    drop: [ALL]
{{- end }}

{{/* Takes the root and a component, whose pods it spreads over machines and zones. */}}
{{- define "trine.spread" -}}
{{ $values := (first .).Values -}}
{{ $pods := dict "matchLabels" (include "trine.selector" . | fromYaml) -}}
{{ $machine := dict "topologyKey" "kubernetes.io/hostname" "labelSelector" $pods -}}
{{ $apart := dict "preferredDuringSchedulingIgnoredDuringExecution" (list (dict "weight" 100 "podAffinityTerm" $machine)) -}}
{{ if eq $values.spread "required" }}{{ $apart = dict "requiredDuringSchedulingIgnoredDuringExecution" (list $machine) }}{{ end -}}
{{ $zones := dict "topologyKey" "topology.kubernetes.io/zone" "maxSkew" 1 "whenUnsatisfiable" "ScheduleAnyway" -}}
{{ $affinity := $values.affinity | default dict | deepCopy -}}
affinity: {{- set $affinity "podAntiAffinity" ($affinity.podAntiAffinity | default $apart) | toYaml | nindent 2 }}
topologySpreadConstraints:
  {{- range $values.topologySpreadConstraints | default (list $zones) }}
  {{- set (deepCopy .) "labelSelector" (.labelSelector | default $pods) | list | toYaml | nindent 2 }}
  {{- end }}
  {{- if include "trine.spreadsEvenly" (first .) }}
  {{- /* Without `Honor`, a machine that takes no pod, such as one of the control plane, would count as an empty one. */}}
  {{- merge (dict "maxSkew" 1 "whenUnsatisfiable" "DoNotSchedule" "nodeTaintsPolicy" "Honor") $machine | list | toYaml | nindent 2 }}
  {{- end }}
{{- end }}

{{/*
"true" if the scheduler must divide the pods evenly among the machines. That needs no count of the machines, for which
`lookup` would need a right outside the namespace.

A set that was installed without this rule gets it only when its pods are seen apart. Two volumes may be tied to one
machine, and then one of their pods would never start again.
*/}}
{{- define "trine.spreadsEvenly" -}}
{{ $isOwn := (.Values.affinity).podAntiAffinity -}}
{{ range .Values.topologySpreadConstraints }}{{ $isOwn = or $isOwn (eq .topologyKey "kubernetes.io/hostname") }}{{ end -}}
{{ if and (eq .Values.spread "auto") (not $isOwn) -}}
{{ $set := lookup "apps/v1" "StatefulSet" .Release.Namespace (include "trine.name" .) -}}
{{ $machines := include "trine.machines" . | fromJsonArray -}}
{{ $may := or (not $set) (and $machines (eq (len $machines) (len (uniq $machines))) (ge (len $machines) (int $set.spec.replicas))) -}}
{{ range dig "spec" "template" "spec" "topologySpreadConstraints" list $set -}}
{{ $may = or $may (and (eq .topologyKey "kubernetes.io/hostname") (eq .whenUnsatisfiable "DoNotSchedule")) -}}
{{ end -}}
{{ if $may }}true{{ end -}}
{{ end -}}
{{- end }}

{{/* The machine of each installed pod that has one, as JSON. */}}
{{- define "trine.machines" -}}
{{ $machines := list -}}
{{ range include "trine.installedPods" . | fromJsonArray }}{{ $machines = append $machines .nodeName }}{{ end -}}
{{ compact $machines | toJson }}
{{- end }}

{{/* A node plans with its limit of memory, so by default it requests all of that. */}}
{{- define "trine.resources" -}}
{{ $given := .Values.resources | default dict | deepCopy -}}
{{ $memory := coalesce ($given.limits).memory ($given.requests).memory (print (mul 4 .Values.memoryMb) "Mi") -}}
{{ merge $given (dict "requests" (dict "memory" $memory) "limits" (dict "memory" $memory)) | toYaml }}
{{- end }}

{{/* Takes a `storage` of the values. */}}
{{- define "trine.claim" -}}
accessModes: [ReadWriteOnce]
{{- with .className }}
storageClassName: {{ quote . }}
{{- end }}
resources:
  requests:
    storage: {{ .size }}
{{- end }}

{{/* The annotations of a claim, so that Helm, Argo CD and Flux neither delete it nor make it anew. */}}
{{- define "trine.keep" -}}
helm.sh/resource-policy: keep
argocd.argoproj.io/sync-options: Prune=false,Delete=false,Replace=false
argocd.argoproj.io/compare-options: IgnoreExtraneous
kustomize.toolkit.fluxcd.io/prune: disabled
kustomize.toolkit.fluxcd.io/ssa: IfNotPresent
{{- end }}

{{/* Variables and not flags, because an older version ignores those that it does not know. */}}
{{- define "trine.variables" -}}
TRINE_NODE: node$(INDEX)
TRINE_MEMBERS: {{ include "trine.founders" . | quote }}
TRINE_MEMBER_PATTERN: {{ include "trine.memberPattern" . | quote }}
TRINE_STATEFUL_SET: {{ include "trine.name" . }}
TRINE_CLUSTER_ID: {{ include "trine.clusterId" . | quote }}
# The top of a volume belongs to root.
TRINE_DATA_DIR: /var/lib/trine/data
TRINE_CONFIG: /etc/trine/settings/trine.toml
TRINE_MEMORY_MB: "{{ int .Values.memoryMb }}"
# For `kubectl exec`.
TRINE_ENDPOINTS: 127.0.0.1:4101
{{- range $name, $port := include "trine.ports" . | fromYaml }}
TRINE_LISTEN_{{ upper $name }}: "{{ $.Values.listenHost }}:{{ $port }}"
{{- end }}
{{- if .Values.tls.enabled }}
TRINE_TLS_DIR: /etc/trine/tls/node$(INDEX)
TRINE_TLS_PEER: {{ quote .Values.tls.peer }}
TRINE_TLS_CLIENT: {{ quote .Values.tls.client }}
TRINE_TLS_HTTP: {{ quote .Values.tls.http }}
{{- end }}
{{- if .Values.access.secret }}
TRINE_ACCESS: /etc/trine/access/access.toml
{{- end }}
{{- if .Values.access.keys }}
TRINE_ACCESS_KEYS: /etc/trine/access/access.keys
{{- end }}
{{- end }}

{{/* All variables of a node but those about its secret and its open ports. */}}
{{- define "trine.env" -}}
- name: INDEX
  valueFrom:
    fieldRef:
      fieldPath: metadata.labels['apps.kubernetes.io/pod-index']
{{- with .Values.zoneLabel }}
- name: TRINE_ZONE
  valueFrom:
    fieldRef:
      fieldPath: metadata.labels['{{ . }}']
{{- end }}
{{- range $variable, $value := include "trine.variables" . | fromYaml }}
- name: {{ $variable }}
  value: {{ quote $value }}
{{- end }}
{{- with .Values.extraEnv }}{{ toYaml . | nindent 0 }}{{ end }}
{{- end }}

{{- define "trine.ports" -}}
client: 4101
peer: 4201
http: 9000
metrics: 9100
{{- if .Values.sqs.enabled }}
sqs: 9324
{{- end }}
{{- end }}
