{{- if and .Values.tls.enabled .Values.tls.certManager.enabled }}
{{- $name := include "trine.name" . }}
{{- $manager := .Values.tls.certManager }}
{{- /* Releases that share an issuer must not accept each other's certificates. */}}
{{- $cluster := printf "%s-%s.trine.internal" $name (sha256sum .Release.Namespace | trunc 16) }}
{{- $short := print $name "." .Release.Namespace }}
{{- $hosts := list $name $short (print $short ".svc") (print $name "." (include "trine.domain" .)) "localhost" }}
{{- $addresses := list }}
{{- range $manager.hosts }}
{{- if regexMatch "^[0-9.]+$|:" . }}{{ $addresses = append $addresses . }}{{ else }}{{ $hosts = append $hosts . }}{{ end }}
{{- end }}

{{- $owners := dict }}
{{- range until (int .Values.tls.nodes) }}
{{- $own := list (printf "node%d.%s" . $cluster) (include "trine.host" $ | replace "{}" (toString .)) }}
{{- $_ := set $owners (print "node" .) (concat $own $hosts) }}
{{- end }}
{{- range concat ($manager.clients | default list) (.Values.backup.enabled | ternary (list "backup") list) }}
{{- $_ := set $owners (print "client-" .) (list (print . ".client." $cluster)) }}
{{- end }}

{{- range $owner, $names := $owners }}
---
apiVersion: cert-manager.io/v1
kind: Certificate
metadata: {{- include "trine.metadata" (list $ (print "-" $owner) "tls") | nindent 2 }}
spec:
  secretName: {{ $name }}-{{ $owner }}-tls
  dnsNames: {{- toYaml $names | nindent 4 }}
  {{- if and $addresses (hasPrefix "node" $owner) }}
  ipAddresses: {{ toJson $addresses }}
  {{- end }}
  subject:
    organizations: [trine]
  usages: [digital signature, client auth{{ if hasPrefix "node" $owner }}, server auth{{ end }}]
  # 90 and 45 days, because a node warns 30 days before the end.
  duration: 2160h
  renewBefore: 1080h
  privateKey: {algorithm: ECDSA, size: 256, encoding: PKCS8, rotationPolicy: Always}
  issuerRef: {{- $manager.issuerRef | default (dict "name" $name) | toYaml | nindent 4 }}
{{- end }}

{{- if not $manager.issuerRef }}
---
apiVersion: cert-manager.io/v1
kind: Issuer
metadata: {{- include "trine.metadata" (list . "-self-signed" "tls") | nindent 2 }}
spec:
  selfSigned: {}
---
apiVersion: cert-manager.io/v1
kind: Certificate
metadata: {{- include "trine.metadata" (list . "-authority" "tls") | nindent 2 }}
spec:
  secretName: {{ $name }}-authority
  isCA: true
  commonName: {{ $name }} authority
  duration: 87600h
  # The key stays, so that certificates from before and after a renewal accept each other.
  privateKey: {algorithm: ECDSA, size: 256, encoding: PKCS8, rotationPolicy: Never}
  issuerRef:
    name: {{ $name }}-self-signed
---
apiVersion: cert-manager.io/v1
kind: Issuer
metadata: {{- include "trine.metadata" (list . "" "tls") | nindent 2 }}
spec:
  ca:
    secretName: {{ $name }}-authority
{{- end }}
{{- end }}
