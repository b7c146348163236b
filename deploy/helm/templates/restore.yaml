{{- if .Values.restore.file }}
{{- $restore := .Values.restore }}
{{- $name := include "trine.name" . }}
{{- /* The founders alone may lack the room. A restored node takes its members from its volume, and not from its flags. */}}
{{- $ordinals := max .Values.replicas .Values.founders | int | until }}

{{- /* All Jobs need one new id. As in `--restore-id new`, that is the seconds since 2020 and a random number. */}}
{{- $seconds := now | unixEpoch }}
{{- $random := randInt 0 2147483647 | printf "%08x" }}
{{- with $restore.time }}
{{- $given := mustToDate "2006-01-02T15:04:05Z07:00" . | unixEpoch }}
{{- /* Values that are used again later must not repeat the id, and a time to come would outdo the tokens of the next restore. */}}
{{- if or (gt (sub $seconds $given) 21600) (gt (sub $given $seconds) 60) }}
{{- fail (printf "restore.time is not within the last 6 hours: take restore out if it has run, or set restore.time=%s for a new one" (dateInZone "2006-01-02T15:04:05Z" now "UTC")) }}
{{- end }}
{{- $seconds = $given }}
{{- $random = list $.Release.Namespace $name (include "trine.clusterId" $) $restore.claim $restore.file | toJson | sha256sum | trunc 8 }}
{{- end }}
{{- $id := printf "--restore-id=%08x%s" (sub $seconds 1577836800) $random }}
{{- /* A restore that has begun keeps its id and its members. */}}
{{- range $ordinals }}
{{- $job := lookup "batch/v1" "Job" $.Release.Namespace (print $name "-restore-" .) }}
{{- $id = toJson $job.spec | regexFind "--restore-id=[0-9a-f]{16}" | default $id }}
{{- $members := regexFindAll "--member=" (toJson $job.spec) -1 | len }}
{{- if and $job (ne $members (len $ordinals)) }}
{{- fail (printf "the restore has begun with %d pods: set replicas=%d, and scale when the nodes run" $members $members) }}
{{- end }}
{{- end }}

{{- range $ordinals }}
{{- $claim := printf "data-%s-%d" $name . }}
{{- with (lookup "v1" "PersistentVolumeClaim" $.Release.Namespace $claim).metadata }}
{{- if or .deletionTimestamp (not (dig "annotations" "helm.sh/resource-policy" "" .)) }}
{{- fail (printf "a restore needs new volumes: delete the claim %s and wait until it is gone, or give the release another name" $claim) }}
{{- end }}
{{- else }}
{{- if lookup "batch/v1" "Job" $.Release.Namespace (print $name "-restore-" .) }}
{{- fail (printf "the Job of an earlier restore would fill %s under that restore's id: uninstall the release first" $claim) }}
{{- end }}
---
# The StatefulSet finds this claim by its name.
apiVersion: v1
kind: PersistentVolumeClaim
metadata:
  name: {{ $claim }}
  namespace: {{ quote $.Release.Namespace }}
  labels: {{- include "trine.selector" (list $ "node") | nindent 4 }}
  annotations:
    {{- include "trine.keep" $ | nindent 4 }}
    {{- if include "trine.seesCluster" $ }}
    # A hook is no part of a revision. So a rollback neither makes this claim for a second restore, nor deletes the claim
    # that the StatefulSet may have made in its place. The default policy would delete a claim that exists.
    helm.sh/hook: pre-install,pre-upgrade
    helm.sh/hook-delete-policy: hook-failed
    {{- end }}
spec: {{- include "trine.claim" $.Values.storage | nindent 2 }}
{{- end }}
---
apiVersion: batch/v1
kind: Job
metadata: {{- include "trine.metadata" (list $ (print "-restore-" .) "restore") | nindent 2 }}
spec:
  # A second attempt would find a directory that is not empty, and leave it as it is.
  backoffLimit: 0
  template:
    metadata:
      {{- include "trine.podMetadata" (list $ $.Values.jobAnnotations "restore") | nindent 6 }}
    spec:
      {{- include "trine.pod" $ | nindent 6 }}
      # A volume may stay where its first pod ran.
      {{- include "trine.spread" (list $ "restore") | nindent 6 }}
      automountServiceAccountToken: false
      restartPolicy: Never
      containers:
        - name: restore
          {{- include "trine.container" $ | nindent 10 }}
          args:
            - restore
            - {{ print "/backups/" (trimPrefix "/backups/" $restore.file) | quote }}
            - {{ $id }}
            - --node=node{{ . }}
            - --data-dir={{ (include "trine.variables" $ | fromYaml).TRINE_DATA_DIR }}
            {{- range $ordinals }}
            - --member={{ include "trine.memberPattern" $ | replace "{}" (toString .) }}
            {{- end }}
            {{- with include "trine.given" (list $.Values.settings $.Values.extraEnv "replicas") | atoi }}
            - --replicas={{ . }}
            {{- end }}
            {{- if $restore.identitySecret }}
            - --identity=/etc/trine/age/identity
            {{- end }}
            {{- with $restore.extraArgs }}{{ toYaml . | nindent 12 }}{{ end }}
          resources: {{- include "trine.resources" $ | nindent 12 }}
          volumeMounts:
            - {name: data, mountPath: /var/lib/trine}
            - {name: backups, mountPath: /backups, readOnly: true}
            {{- if $restore.identitySecret }}
            - {name: identity, mountPath: /etc/trine/age, readOnly: true}
            {{- end }}
      volumes:
        - name: data
          persistentVolumeClaim:
            claimName: {{ $claim }}
        - name: backups
          persistentVolumeClaim:
            claimName: {{ quote $restore.claim }}
        {{- with $restore.identitySecret }}
        - name: identity
          secret:
            secretName: {{ quote . }}
            defaultMode: 0440
        {{- end }}
{{- end }}
{{- end }}
