{{- if .Values.restore.file }}
{{- $restore := .Values.restore }}
{{- /* All Jobs need one new id. As in `--restore-id new`, that is the seconds since 2020 and a random number. */}}
{{- $id := printf "%08x%08x" (sub (now | unixEpoch) 1577836800) (randInt 0 2147483647) }}
{{- range until (int .Values.founders) }}
{{- $claim := printf "data-%s-%d" (include "trine.name" $) . }}
---
# The StatefulSet finds this claim by its name.
apiVersion: v1
kind: PersistentVolumeClaim
metadata:
  name: {{ $claim }}
  namespace: {{ quote $.Release.Namespace }}
  labels: {{- include "trine.selector" (list $ "node") | nindent 4 }}
  annotations:
    helm.sh/resource-policy: keep
spec: {{- include "trine.claim" $.Values.storage | nindent 2 }}
---
apiVersion: batch/v1
kind: Job
metadata: {{- include "trine.metadata" (list $ (print "-restore-" .) "restore") | nindent 2 }}
spec:
  # A second attempt would find a directory that is not empty.
  backoffLimit: 0
  template:
    metadata:
      {{- include "trine.podMetadata" (list $ "restore") | nindent 6 }}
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
            - --restore-id={{ $id }}
            - --node=node{{ . }}
            - --data-dir={{ (include "trine.variables" $ | fromYaml).TRINE_DATA_DIR }}
            {{- range include "trine.founders" $ | splitList " " }}
            - --member={{ . }}
            {{- end }}
            {{- with ($.Values.settings).replicas }}
            - --replicas={{ . }}
            {{- end }}
            {{- if $restore.identitySecret }}
            - --identity=/etc/trine/age/identity
            {{- end }}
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
