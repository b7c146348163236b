{{- $name := include "trine.name" . }}
{{- $backup := .Values.backup }}
{{- if and $backup.enabled (not .Values.restore.file) -}}
apiVersion: batch/v1
kind: CronJob
metadata: {{- include "trine.metadata" (list . "-backup" "backup") | nindent 2 }}
spec:
  schedule: {{ quote $backup.schedule }}
  concurrencyPolicy: Forbid
  jobTemplate:
    spec:
      activeDeadlineSeconds: {{ int $backup.deadlineSeconds }}
      backoffLimit: 3
      # A backup that is done in part has left a file. More attempts would leave more such files.
      podFailurePolicy:
        rules:
          - action: FailJob
            onExitCodes: {operator: In, values: [7]}
      template:
        metadata:
          {{- include "trine.podMetadata" (list . .Values.jobAnnotations "backup") | nindent 10 }}
        spec:
          {{- include "trine.pod" . | nindent 10 }}
          automountServiceAccountToken: false
          restartPolicy: Never
          containers:
            - name: backup
              {{- include "trine.container" . | nindent 14 }}
              args:
                - backup
                - --keep={{ int $backup.keep }}
                {{- with $backup.period }}
                - --period={{ . }}
                {{- end }}
                {{- range $backup.recipients }}
                - --recipient={{ . }}
                {{- end }}
                - /backups
              env:
                - name: TRINE_ENDPOINTS
                  value: {{ $name }}-nodes.{{ include "trine.domain" . }}:4101
                {{- if and .Values.tls.enabled (ne .Values.tls.client "off") }}
                - name: TRINE_TLS_DIR
                  value: /etc/trine/tls
                {{- else if not (include "trine.secretOf" (dict "env" $backup.extraEnv)) }}
                {{- with (include "trine.secret" . | fromJson).secretKeyRef }}
                - name: TRINE_CREDENTIALS
                  valueFrom: {{ dict "secretKeyRef" . | toJson }}
                {{- end }}
                {{- end }}
                {{- with $backup.extraEnv }}{{ toYaml . | nindent 16 }}{{ end }}
              resources: {{- toYaml $backup.resources | nindent 16 }}
              volumeMounts:
                - {name: backups, mountPath: /backups}
                {{- if .Values.tls.enabled }}
                - {name: tls, mountPath: /etc/trine/tls, readOnly: true}
                {{- end }}
          volumes:
            - name: backups
              persistentVolumeClaim:
                claimName: {{ $backup.claim | default (print $name "-backup") | quote }}
            {{- if .Values.tls.enabled }}
            - name: tls
              secret:
                secretName: {{ $name }}-client-backup-tls
                defaultMode: 0440
            {{- end }}
{{- end }}
{{- if and $backup.enabled (not $backup.claim) }}
---
apiVersion: v1
kind: PersistentVolumeClaim
metadata:
  {{- include "trine.metadata" (list . "-backup" "backup") | nindent 2 }}
  annotations: {{- include "trine.keep" . | nindent 4 }}
spec: {{- include "trine.claim" $backup.storage | nindent 2 }}
{{- end }}
