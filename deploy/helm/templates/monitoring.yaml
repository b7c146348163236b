{{- if .Values.monitoring.enabled -}}
apiVersion: monitoring.coreos.com/v1
kind: ServiceMonitor
metadata:
  {{- include "trine.metadata" (list . "" "monitoring") | nindent 2 }}
  {{- with .Values.monitoring.labels }}{{ toYaml . | nindent 4 }}{{ end }}
spec:
  selector:
    matchLabels: {{- include "trine.selector" (list . "node") | nindent 6 }}
  endpoints:
    - port: metrics
      interval: {{ .Values.monitoring.interval }}
      # The alerts and the dashboards expect these two labels.
      relabelings:
        - action: replace
          targetLabel: job
          replacement: trine
        - action: replace
          sourceLabels: [__meta_kubernetes_pod_label_apps_kubernetes_io_pod_index]
          targetLabel: node
          replacement: node$1
---
{{- /* Each metric gets a selector for this release. Otherwise the leader of one cluster would hide that another has none. */}}
{{- $own := dict "namespace" .Release.Namespace "service" (print (include "trine.name" .) "-nodes") }}
{{- $selected := printf "${1}{namespace=%q,service=%q}" $own.namespace $own.service }}
{{- $groups := (.Files.Get "alerts.yml" | fromYaml).groups | required "the chart's alerts.yml must be a link to grafana/alerts.yml, or a copy" }}
{{- range $groups }}
{{- $rules := list }}
{{- range .rules }}
{{- if not (has .alert $.Values.monitoring.disabledAlerts) }}
{{- $expr := regexReplaceAll `\b(trine_\w+|up)\b` .expr $selected | replace "}{" "," }}
{{- $rules = append $rules (merge (dict "expr" $expr "labels" (deepCopy $own)) .) }}
{{- end }}
{{- end }}
{{- $_ := set . "rules" $rules }}
{{- end }}
apiVersion: monitoring.coreos.com/v1
kind: PrometheusRule
metadata:
  {{- include "trine.metadata" (list . "" "monitoring") | nindent 2 }}
  {{- with .Values.monitoring.labels }}{{ toYaml . | nindent 4 }}{{ end }}
spec:
  groups: {{- toYaml $groups | nindent 4 }}
{{- end }}
