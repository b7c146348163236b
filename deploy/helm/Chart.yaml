apiVersion: v2
name: trine
description: A durable queue, a fenced lock and a coherent cache
type: application
version: 0.6.0
appVersion: 0.6.0
# A node takes its name from the label apps.kubernetes.io/pod-index.
kubeVersion: ">=1.28.0-0"
