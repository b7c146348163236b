{{- /*
Refuses changes that an installed cluster cannot follow.

With `lookup`, the rendering fails, and so nothing is changed. Without it, the API server refuses to change an immutable
ConfigMap. That ConfigMap is mutable during a restore or a recovery: the new id can follow, but no way leads back.
*/}}
{{- $name := include "trine.name" . }}
{{- $making := include "trine.making" . }}
{{- $fixed := include "trine.fixed" . | fromYaml }}
{{- if not (include "trine.seesCluster" .) }}
apiVersion: v1
kind: ConfigMap
metadata:
  {{- include "trine.metadata" (list . "-fixed" "node") | nindent 2 }}
  annotations:
    # Argo CD applies nothing else if this object is refused.
    argocd.argoproj.io/sync-wave: "-1"
    argocd.argoproj.io/sync-options: Replace=false
immutable: {{ empty $making }}
data: {{- toYaml $fixed | nindent 2 }}
{{- end }}

{{- $selector := include "trine.selector" (list . "node") | fromYaml }}
{{- range $set := (lookup "apps/v1" "StatefulSet" .Release.Namespace "").items }}
{{- if deepEqual $set.spec.selector.matchLabels $selector }}
{{- if ne $set.metadata.name $name }}
{{- fail (printf "under the name %s, the nodes would begin on empty volumes: set fullnameOverride=%s" $name $set.metadata.name) }}
{{- end }}
{{- if and $making $set.spec.replicas }}
{{- fail "restore and recover make a new cluster: uninstall the running one first" }}
{{- end }}
{{- $installed := dig "metadata" "labels" "app.kubernetes.io/version" "0.0.0" $set }}
{{- if and $set.spec.replicas $.Values.replicas (semverCompare "<0.5.0-0" $installed) }}
{{- fail (printf "a rolling upgrade starts from 0.5.0, and this release has %s: back up, stop the nodes with replicas=0, and then set replicas again" $installed) }}
{{- end }}

{{- $settings := include "trine.installedSettings" $ | fromJson }}
{{- $claim := (first $set.spec.volumeClaimTemplates).spec }}
{{- $env := (first $set.spec.template.spec.containers).env }}
{{- $before := include "trine.fixedOf" (dict "settings" $settings "env" $env "claim" $claim) | fromYaml }}

{{- $made := dig "metadata" "annotations" "trine/making" "" $set }}
{{- if has "restore" (list $made $making) }}
{{- $before = omit $before "clusterId" "settings.groups" "settings.replicas" }}
{{- else if and $made (not $making) }}
{{- $before = omit $before "clusterId" }}
{{- end }}

{{- $reinstall := "If the installed value is wrong, uninstall the release, which keeps the volumes, and install it again" }}
{{- $hints := dict "founders" "Scale with replicas" "storage.size" "To grow the volumes, see docs/reference/helm-chart.md" }}
{{- if $made }}{{ $_ := set $hints "clusterId" "Take recover out when you set the new id" }}{{ end }}
{{- range $key, $value := $before }}
{{- if ne $value (get $fixed $key) }}
{{- $shown := eq $key "storage.size" | ternary $claim.resources.requests.storage $value }}
{{- fail (printf "%s is fixed after the install: set %s=%s. %s" $key $key ($shown | default `""`) (get $hints $key | default $reinstall)) }}
{{- end }}
{{- end }}

{{- /* A Job that has failed, as after a rollback, says nothing about where the data is. */}}
{{- if and $made (not $making) $.Values.replicas }}
{{- $needed := 0 }}
{{- range (lookup "batch/v1" "Job" $.Release.Namespace "").items }}
{{- if and .status.succeeded (regexMatch (printf "^%s-(recover|restore-[0-9]+)$" $name) .metadata.name) }}
{{- $filled := (first .spec.template.spec.volumes).persistentVolumeClaim.claimName }}
{{- $needed = trimPrefix (printf "data-%s-" $name) $filled | atoi | add1 | max $needed }}
{{- end }}
{{- end }}
{{- if lt (int $.Values.replicas) (int $needed) }}
{{- fail (printf "the new cluster needs the volume of pod %d: set replicas=%d, and scale when the nodes run" (sub $needed 1) $needed) }}
{{- end }}
{{- end }}

{{- $copies := get $fixed "settings.replicas" | int | default 3 }}
{{- if and $.Values.replicas (lt (int $.Values.replicas) (min $copies $set.spec.replicas)) }}
{{- fail (printf "a cluster does not shrink below its %d copies: keep replicas, or stop it with replicas=0" $copies) }}
{{- end }}
{{- end }}
{{- end }}

{{- if and .Values.backup.enabled (not .Values.backup.claim) }}
{{- $wanted := .Values.backup.storage }}
{{- with (lookup "v1" "PersistentVolumeClaim" .Release.Namespace (print $name "-backup")).spec }}
{{- $size := .resources.requests.storage }}
{{- if lt (include "trine.bytes" $wanted.size | int64) (include "trine.bytes" $size | int64) }}
{{- fail (printf "the claim with the backups does not shrink: set backup.storage.size=%s" $size) }}
{{- end }}
{{- if and $wanted.className (ne $wanted.className (.storageClassName | default "")) }}
{{- fail (printf "the claim with the backups keeps its class: set backup.storage.className=%s, or name another claim in backup.claim" (.storageClassName | default `""`)) }}
{{- end }}
{{- end }}
{{- end }}
