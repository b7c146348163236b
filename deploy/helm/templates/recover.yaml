{{- with .Values.recover.claim -}}
apiVersion: batch/v1
kind: Job
metadata: {{- include "trine.metadata" (list $ "-recover" "recover") | nindent 2 }}
spec:
  backoffLimit: 0
  template:
    metadata:
      {{- include "trine.podMetadata" (list $ $.Values.jobAnnotations "recover") | nindent 6 }}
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
            # A rollback or a sync may make this Job again. By then the volume holds the new cluster, and stays as it is.
            - --only-cluster={{ $.Values.recover.clusterId | default (include "trine.clusterId" $) }}
            - --data-dir={{ (include "trine.variables" $ | fromYaml).TRINE_DATA_DIR }}
            {{- range $.Values.recover.from }}
            - --from=/from/{{ . }}/data
            {{- end }}
            {{- with $.Values.recover.extraArgs }}{{ toYaml . | nindent 12 }}{{ end }}
          resources: {{- include "trine.resources" $ | nindent 12 }}
          volumeMounts:
            - {name: data, mountPath: /var/lib/trine}
            {{- /* Not read-only, because the command locks each directory. */}}
            {{- range $index, $claim := $.Values.recover.from }}
            - {name: from-{{ $index }}, mountPath: /from/{{ $claim }}}
            {{- end }}
      volumes:
        - name: data
          persistentVolumeClaim:
            claimName: {{ quote . }}
        {{- range $index, $claim := $.Values.recover.from }}
        - name: from-{{ $index }}
          persistentVolumeClaim:
            claimName: {{ quote $claim }}
        {{- end }}
{{- end }}
