# promtool test rules outbox_alerts_test.yml
rule_files: [outbox_alerts.yml]
evaluation_interval: 15s

tests:
  - name: TrineOutboxStuck fires
    interval: 15s
    input_series:
      - series: 'trine_worker_outbox_oldest_seconds{job="shop",instance="worker1"}'
        values: "61x100"
    alert_rule_test:
      - eval_time: 20m
        alertname: TrineOutboxStuck
        exp_alerts:
          - exp_labels: { job: "shop", severity: "critical" }
            exp_annotations:
              summary: "The outbox of shop does not move"
              description: "A committed row has waited for over a minute. Nothing is lost, but its job does not run."
  - name: TrineOutboxStuck is quiet next to its threshold
    interval: 15s
    input_series:
      - series: 'trine_worker_outbox_oldest_seconds{job="shop",instance="worker1"}'
        values: "60x100"
    alert_rule_test:
      - eval_time: 20m
        alertname: TrineOutboxStuck
        exp_alerts: []
  - name: TrineOutboxUnwatched fires
    interval: 15s
    input_series:
      - series: 'trine_worker_outbox_up{job="shop",instance="worker1"}'
        values: "0x100"
    alert_rule_test:
      - eval_time: 20m
        alertname: TrineOutboxUnwatched
        exp_alerts:
          - exp_labels: { job: "shop", severity: "critical" }
            exp_annotations:
              summary: "No relay reaches the outbox of shop"
              description: "The table is out of reach, read-only or hidden by row security, or all relays have ended. Committed rows may wait unseen."
  - name: TrineOutboxUnwatched fires when the last relay has ended
    interval: 15s
    input_series:
      - series: 'trine_worker_outbox_up{job="shop",instance="worker1"}'
        values: "1x10 stale"
    alert_rule_test:
      - eval_time: 20m
        alertname: TrineOutboxUnwatched
        exp_alerts:
          - exp_labels: { job: "shop", severity: "critical" }
            exp_annotations:
              summary: "No relay reaches the outbox of shop"
              description: "The table is out of reach, read-only or hidden by row security, or all relays have ended. Committed rows may wait unseen."
  - name: TrineOutboxUnwatched is quiet while one relay is left
    interval: 15s
    input_series:
      - series: 'trine_worker_outbox_up{job="shop",instance="worker1"}'
        values: "0x100"
      - series: 'trine_worker_outbox_up{job="shop",instance="worker2"}'
        values: "1x100"
    alert_rule_test:
      - eval_time: 20m
        alertname: TrineOutboxUnwatched
        exp_alerts: []
  - name: TrineOutboxRowsParked fires
    interval: 15s
    input_series:
      - series: 'trine_worker_outbox_parked_rows{job="shop",instance="worker1"}'
        values: "1x100"
    alert_rule_test:
      - eval_time: 20m
        alertname: TrineOutboxRowsParked
        exp_alerts:
          - exp_labels: { job: "shop", severity: "warning" }
            exp_annotations:
              summary: "The outbox of shop has parked rows"
              description: "Their jobs or signals are not sent until somebody fixes the rows. The column error says why."
  - name: TrineOutboxRowsParked is quiet next to its threshold
    interval: 15s
    input_series:
      - series: 'trine_worker_outbox_parked_rows{job="shop",instance="worker1"}'
        values: "0x100"
    alert_rule_test:
      - eval_time: 20m
        alertname: TrineOutboxRowsParked
        exp_alerts: []
