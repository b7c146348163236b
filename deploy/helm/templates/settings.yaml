apiVersion: v1
kind: ConfigMap
metadata: {{- include "trine.metadata" (list . "" "node") | nindent 2 }}
data:
  {{- /* toToml would write 512 as 512.0. These values are the same in JSON and in TOML. */}}
  trine.toml: |
    # The value `settings` of the chart.
    {{- range $key, $value := .Values.settings }}
    {{ $key }} = {{ toRawJson $value }}
    {{- end }}
