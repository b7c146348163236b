{{- $name := include "trine.name" . -}}
apiVersion: v1
kind: ServiceAccount
metadata: {{- include "trine.metadata" (list . "" "node") | nindent 2 }}
---
# The number of replicas tells a node whether its pod restarts or leaves.
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata: {{- include "trine.metadata" (list . "" "node") | nindent 2 }}
rules:
  - apiGroups: [apps]
    resources: [statefulsets/scale]
    resourceNames: [{{ $name }}]
    verbs: [get]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata: {{- include "trine.metadata" (list . "" "node") | nindent 2 }}
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: Role
  name: {{ $name }}
subjects:
  - kind: ServiceAccount
    name: {{ $name }}
    namespace: {{ quote .Release.Namespace }}
