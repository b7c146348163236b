{{- with .Values.recover.claim -}}
apiVersion: batch/v1
kind: Job
metadata: {{- include "trine.metadata" (list $ "-recover" "recover") | nindent 2 }}
spec:
  backoffLimit: 0
  template:
    metadata:
      {{- include "trine.podMetadata" (list $ "recover") | nindent 6 }}
    spec:
      {{- include "trine.pod" $ | nindent 6 }}
      automountServiceAccountToken: false
      restartPolicy: Never
      containers:
        - name: recover
          {{- include "trine.container" $ | nindent 10 }}
          args:
            - recover
            - --accept-loss
            - --data-dir={{ (include "trine.variables" $ | fromYaml).TRINE_DATA_DIR }}
          resources: {{- include "trine.resources" $ | nindent 12 }}
          volumeMounts:
            - {name: data, mountPath: /var/lib/trine}
      volumes:
        - name: data
          persistentVolumeClaim:
            claimName: {{ quote . }}
{{- end }}
