# Prometheus scrapes the HTTP service of each node. The names are those of docker-compose.yml; for the cluster
# that `trine up` starts on one machine, write localhost:8000, localhost:8001, localhost:8002 in their place.
global:
  scrape_interval: 5s
  evaluation_interval: 5s

rule_files: [alerts.yml]

scrape_configs:
  - job_name: trine
    metrics_path: /metrics
    static_configs:
      - targets: ["node1:8000"]
        labels: { node: node1 }
      - targets: ["node2:8001"]
        labels: { node: node2 }
      - targets: ["node3:8002"]
        labels: { node: node3 }
  # For the row of tasks, add each `trine-worker --metrics HOST:PORT`. The job needs its own name, because the alerts
  # take every target of the job `trine` for a node.
  # - job_name: trine-workers
  #   static_configs:
  #     - targets: ["worker1:9100"]
