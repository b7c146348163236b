{{- $ports := include "trine.ports" . | fromYaml -}}
apiVersion: v1
kind: Service
metadata: {{- include "trine.metadata" (list . "-nodes" "node") | nindent 2 }}
spec:
  clusterIP: None
  # Nodes need each other to become ready, and to hand over.
  publishNotReadyAddresses: true
  selector: {{- include "trine.selector" (list . "node") | nindent 4 }}
  ports:
    {{- range $name, $port := $ports }}
    - {name: {{ $name }}, port: {{ $port }}, targetPort: {{ $name }}}
    {{- end }}
---
apiVersion: v1
kind: Service
metadata:
  {{- include "trine.metadata" (list . "" "clients") | nindent 2 }}
  {{- with .Values.service.annotations }}
  annotations: {{- toYaml . | nindent 4 }}
  {{- end }}
spec:
  type: {{ .Values.service.type }}
  selector: {{- include "trine.selector" (list . "node") | nindent 4 }}
  ports:
    {{- range $name, $port := omit $ports "peer" "metrics" }}
    - {name: {{ $name }}, port: {{ $port }}, targetPort: {{ $name }}}
    {{- end }}
