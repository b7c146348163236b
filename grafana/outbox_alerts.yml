# Alerts on the metrics of `trine-worker --outbox`. outbox_alerts_test.yml tries each on both sides of its threshold.
groups:
  - name: trine-outbox
    rules:
      - alert: TrineOutboxStuck
        expr: 'max by (job) (trine_worker_outbox_oldest_seconds) > 60'
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "The outbox of {{ $labels.job }} does not move"
          description: "A committed row has waited for over a minute. Nothing is lost, but its job does not run."
      - alert: TrineOutboxUnwatched
        expr: 'max by (job) (last_over_time(trine_worker_outbox_up[1d])) unless max by (job) (trine_worker_outbox_up) == 1'
        for: 2m
        labels: { severity: critical }
        annotations:
          summary: "No relay reaches the outbox of {{ $labels.job }}"
          description: "The table is out of reach, read-only or hidden by row security, or all relays have ended. Committed rows may wait unseen."
      - alert: TrineOutboxRowsParked
        expr: 'max by (job) (trine_worker_outbox_parked_rows) > 0'
        for: 0m
        labels: { severity: warning }
        annotations:
          summary: "The outbox of {{ $labels.job }} has parked rows"
          description: "Their jobs or signals are not sent until somebody fixes the rows. The column error says why."
