apiVersion: policy/v1
kind: PodDisruptionBudget
metadata: {{- include "trine.metadata" (list . "" "node") | nindent 2 }}
spec:
  # Also with five nodes: any two may hold two of a group's three copies.
  maxUnavailable: 1
  selector:
    matchLabels: {{- include "trine.selector" (list . "node") | nindent 6 }}
