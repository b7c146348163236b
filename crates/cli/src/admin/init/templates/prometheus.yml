# Paths are relative to this file. For a Prometheus that you already run, copy `rule_files` and the job.
global:
  scrape_interval: 5s
  evaluation_interval: 5s

rule_files: [alerts.yml]

# Alerts reach nobody without an Alertmanager.
alerting:
  alertmanagers:
    - static_configs:
        - targets: ["localhost:9093"]

scrape_configs:
  - job_name: trine
    scheme: https
    tls_config: { ca_file: prometheus.pem, cert_file: prometheus.pem, key_file: prometheus.pem }
    file_sd_configs:
      - files: [nodes.json]
