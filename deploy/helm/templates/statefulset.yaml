{{- $name := include "trine.name" . }}
{{- $making := include "trine.making" . }}
{{- $notes := .Values.podAnnotations | default dict | deepCopy }}
{{- /* A running node follows `log`. The other settings need a restart. */}}
{{- $others := dict }}
{{- range $key, $value := .Values.settings }}
{{- if ne (include "trine.flag" $key) "log" }}{{ $_ := set $others $key $value }}{{ end }}
{{- end }}
{{- $_ := set $notes "checksum/settings" (toJson $others | sha256sum) }}
{{- /* The cluster autoscaler evicts no pod with an emptyDir that is not named here. */}}
{{- $evictable := "cluster-autoscaler.kubernetes.io/safe-to-evict-local-volumes" }}
{{- $_ := set $notes $evictable (list "tmp" (get $notes $evictable) | compact | join ",") -}}
apiVersion: apps/v1
kind: StatefulSet
metadata:
  {{- include "trine.metadata" (list . "" "node") | nindent 2 }}
  annotations:
    trine/founders: {{ quote .Values.founders }}
    {{- with $making }}
    trine/making: {{ . }}
    {{- end }}
spec:
  replicas: {{ if $making }}0{{ else }}{{ .Values.replicas }}{{ end }}
  serviceName: {{ $name }}-nodes
  # No pod is ready without a majority, so none may wait for the one before it.
  podManagementPolicy: Parallel
  updateStrategy:
    type: RollingUpdate
  persistentVolumeClaimRetentionPolicy:
    whenDeleted: Retain
    whenScaled: Retain
  selector:
    matchLabels: {{- include "trine.selector" (list . "node") | nindent 6 }}
  # Nothing below depends on the number of replicas, so scaling restarts no pod.
  template:
    metadata:
      {{- include "trine.podMetadata" (list . $notes "node") | nindent 6 }}
    spec:
      {{- include "trine.pod" . | nindent 6 }}
      {{- include "trine.spread" (list . "node") | nindent 6 }}
      serviceAccountName: {{ $name }}
      terminationGracePeriodSeconds: {{ int .Values.terminationGracePeriodSeconds }}
      containers:
        - name: trine
          {{- include "trine.container" . | nindent 10 }}
          args: [serve]
          env:
            {{- include "trine.env" . | nindent 12 }}
            {{- with include "trine.secretRef" . }}
            - name: TRINE_CREDENTIALS
              valueFrom: {{ . }}
            {{- end }}
            {{- with include "trine.openPorts" . }}
            - name: TRINE_OPEN_PORT
              value: {{ . }}
            {{- end }}
          ports:
            {{- range $port, $number := include "trine.ports" . | fromYaml }}
            - {name: {{ $port }}, containerPort: {{ $number }}}
            {{- end }}
          # The port is silent while a large state opens, which may take an hour.
          startupProbe:
            httpGet: {path: /healthz, port: metrics}
            periodSeconds: 2
            timeoutSeconds: 2
            failureThreshold: 1800
          livenessProbe:
            httpGet: {path: /healthz, port: metrics}
            periodSeconds: 10
            timeoutSeconds: 5
            failureThreshold: 6
            # A node that hangs hands nothing over.
            terminationGracePeriodSeconds: 15
          # Five failures outlast an election, which would otherwise take all pods out of the Service.
          readinessProbe:
            httpGet: {path: /readyz, port: metrics}
            periodSeconds: 2
            timeoutSeconds: 2
            failureThreshold: 5
          resources: {{- include "trine.resources" . | nindent 12 }}
          volumeMounts:
            - {name: data, mountPath: /var/lib/trine}
            - {name: tmp, mountPath: /tmp}
            - {name: settings, mountPath: /etc/trine/settings, readOnly: true}
            {{- if .Values.tls.enabled }}
            - {name: tls, mountPath: /etc/trine/tls, readOnly: true}
            {{- end }}
            {{- if .Values.access.secret }}
            - {name: access, mountPath: /etc/trine/access, readOnly: true}
            {{- end }}
            {{- with .Values.extraVolumeMounts }}{{ toYaml . | nindent 12 }}{{ end }}
      volumes:
        # For `trine backup -` under `kubectl exec`. Apart from the data, so that it has room when that volume is full.
        - name: tmp
          emptyDir: {}
        - name: settings
          configMap:
            name: {{ $name }}
        {{- if .Values.tls.enabled }}
        # The name of a Secret cannot depend on the pod, so each pod mounts those of all nodes.
        - name: tls
          projected:
            defaultMode: 0440
            sources:
              {{- range until (int .Values.tls.nodes) }}
              - secret:
                  name: {{ $name }}-node{{ . }}-tls
                  items:
                    - {key: tls.crt, path: node{{ . }}/tls.crt}
                    - {key: tls.key, path: node{{ . }}/tls.key}
                    - {key: ca.crt, path: node{{ . }}/ca.crt}
              {{- end }}
        {{- end }}
        {{- with .Values.access.secret }}
        - name: access
          secret:
            secretName: {{ quote . }}
            defaultMode: 0440
        {{- end }}
        {{- with .Values.extraVolumes }}{{ toYaml . | nindent 8 }}{{ end }}
  volumeClaimTemplates:
    # The API server adds these two fields, and Argo CD would report their absence as a difference.
    - apiVersion: v1
      kind: PersistentVolumeClaim
      metadata:
        name: data
      spec: {{- include "trine.claim" .Values.storage | nindent 8 }}
