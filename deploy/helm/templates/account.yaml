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
    resources: [statefulsets]
    resourceNames: [{{ $name }}]
    verbs: [get]
  # In a namespace that is being deleted, the pods go before the set, and must not wait for each other.
  - apiGroups: [""]
    resources: [namespaces]
    resourceNames: [{{ quote .Release.Namespace }}]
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
