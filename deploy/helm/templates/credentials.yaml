{{- /*
Generates the cluster's secret once, and refuses the changes of it that would split the cluster or lock its clients out.

Nodes with different secrets reject each other. A node with a secret rejects one without, unless its peer port is open.
*/}}
{{- $name := include "trine.name" . }}
{{- $generated := include "trine.generated" . }}
{{- $source := include "trine.secret" . }}
{{- $ref := (fromJson $source).secretKeyRef | default dict }}
{{- $open := .Values.openPorts | default list }}
{{- $hasDecided := kindIs "slice" .Values.openPorts }}
{{- $manual := "See docs/reference/helm-chart.md#close-the-ports-of-a-running-cluster" }}

{{- /* Without `lookup`, a first installation looks like an upgrade from any version. */}}
{{- if not (include "trine.seesCluster" .) }}
{{- $ports := "put `openPorts: []` into your values, or `openPorts: [client, peer, http, sqs]` if this upgrades a release of 0.5.0" }}
{{- if $generated }}
{{- $make := printf "`openssl rand -hex 32 | head -c 64 | kubectl create secret generic %s --from-file=%s=/dev/stdin`" $generated $ref.key }}
{{- fail (printf "this rendering does not see the cluster, so it would generate another secret each time: unless the Secret exists, make it with %s. Then set credentials.secret=%s, and %s. %s" $make $generated $ports $manual) }}
{{- else if and (not $hasDecided) (include "trine.plainPorts" . | fromJsonArray) }}
{{- fail (printf "this rendering does not see the cluster, so it cannot tell whether it would lock out clients: %s. %s" $ports $manual) }}
{{- end }}
{{- end }}

{{- $digest := include "trine.digestOf" (list . $source) }}
{{- $exists := and $ref (lookup "v1" "Secret" .Release.Namespace $ref.name) }}
{{- if and $exists (has $digest (list "" (sha256sum ""))) (not $ref.optional) }}
{{- fail (printf "the Secret %s has no secret under the key %s: set credentials.key, or name another Secret in credentials.secret" $ref.name $ref.key) }}
{{- end }}

{{- $set := lookup "apps/v1" "StatefulSet" .Release.Namespace $name }}
{{- $settings := include "trine.installedSettings" . | fromJson }}
{{- $version := dig "metadata" "labels" "app.kubernetes.io/version" "0.0.0" $set }}
{{- if and $set (not $hasDecided) (semverCompare "<0.6.0-0" $version) }}
{{- $before := dict "settings" $settings "env" (first $set.spec.template.spec.containers).env }}
{{- $needed := include "trine.plainPortsOf" $before | fromJsonArray }}
{{- if include "trine.secretOf" $before }}
{{- $needed = without $needed "client" "peer" }}
{{- else if and $needed $source }}
{{- $needed = append $needed "peer" | uniq }}
{{- end }}
{{- with $needed }}
{{- fail (printf "this version demands credentials on ports that %s left open, which would lock out their callers: upgrade with `openPorts: [%s]` in your values. Then give the clients the secret, and upgrade again with `openPorts: []`. %s" $version (join ", " .) $manual) }}
{{- end }}
{{- end }}

{{- /* Volumes without a set are those of an uninstalled release, whose clients have another secret or none. */}}
{{- if and $generated (not $exists) (not $set) (not $hasDecided) (not (include "trine.making" .)) }}
{{- if lookup "v1" "PersistentVolumeClaim" .Release.Namespace (printf "data-%s-0" $name) }}
{{- fail (printf "the volumes are from an earlier release, whose clients would not know a new secret: name its Secret in credentials.secret, or install with `openPorts: [client, http, sqs]` in your values until they have the new one, or with `openPorts: []`. %s" $manual) }}
{{- end }}
{{- end }}

{{- /* The pods count, because they may be behind their set. Without pods, the set may be about to make some. */}}
{{- $running := include "trine.installedPods" . | fromJsonArray }}
{{- if and (not $running) (dig "spec" "replicas" 0 $set) }}{{ $running = list $set.spec.template.spec }}{{ end }}
{{- if and $set .Values.replicas (not (include "trine.making" .)) }}
{{- range $running }}
{{- $env := list }}
{{- range .containers }}{{ if eq .name "trine" }}{{ $env = .env }}{{ end }}{{ end }}
{{- $had := include "trine.secretOf" (dict "settings" $settings "env" $env) }}
{{- $hadRef := (fromJson $had).secretKeyRef }}
{{- $hadDigest := include "trine.digestOf" (list $ $had) }}
{{- $stop := "stop the nodes with replicas=0 first" }}
{{- if and $source (not $had) }}
{{- if not (has "peer" $open) }}
{{- fail (printf "nodes without a secret still run, and the new pods would reject them: keep peer in openPorts until all pods have restarted with the secret, or %s. %s" $stop $manual) }}
{{- else if regexMatch `^v?0\.[0-5]\.` $.Values.image.tag }}
{{- fail (printf "a node of %s knows no open ports, so with a secret it would reject the others: set image.tag to %s" $.Values.image.tag $.Chart.AppVersion) }}
{{- end }}
{{- else if and $generated (not $exists) (eq $had $source) }}
{{- fail (printf "the Secret %s is gone, and a new secret would split the cluster: make it again from `kubectl exec %s-0 -- printenv TRINE_CREDENTIALS`, or %s" $generated $name $stop) }}
{{- else if and $had (ne $had $source) }}
{{- /* A secret that the chart cannot read, as in a file, may well be the same. A generated one is not. */}}
{{- if or (not $source) (and $generated (not $exists)) (and $digest $hadDigest (ne $digest $hadDigest)) }}
{{- $keep := "give them the same one" }}
{{- with $hadRef }}{{ $keep = printf "set credentials.secret=%s and credentials.key=%s" .name .key }}{{ end }}
{{- fail (printf "these values take away the secret of the running nodes, which would split the cluster: %s, or %s" $keep $stop) }}
{{- end }}
{{- end }}
{{- end }}
{{- end }}

{{- if and $generated (not $exists) }}
apiVersion: v1
kind: Secret
metadata:
  {{- include "trine.metadata" (list . "-credentials" "credentials") | nindent 2 }}
  annotations:
    {{- include "trine.keep" . | nindent 4 }}
    # A hook is no part of a revision, so no upgrade, rollback or uninstall changes this Secret. The default policy would
    # delete one that exists.
    helm.sh/hook: pre-install,pre-upgrade
    helm.sh/hook-delete-policy: hook-failed
data:
  {{- /* Letters and digits need no escape in a URL or a header. 43 of them are 256 bits. */}}
  {{ quote $ref.key }}: {{ randAlphaNum 43 | b64enc }}
{{- end }}
