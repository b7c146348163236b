# Each alert once beyond its threshold, where it fires, and once next to it, where it does not: promtool test rules.
rule_files: [alerts.yml]
evaluation_interval: 15s

tests:
  - name: TrineNodeDown fires
    interval: 15s
    input_series:
      - series: 'up{job="trine",node="node1"}'
        values: "1x20 0x60"
    alert_rule_test:
      - eval_time: 20m
        alertname: TrineNodeDown
        exp_alerts:
          - exp_labels: { node: "node1", job: "trine", severity: "critical" }
            exp_annotations:
              summary: "node1 does not answer"
              description: "Prometheus cannot reach the node, or the node has ended. One node of three may be away; a second one takes the groups with it."
  - name: TrineNodeDown is quiet next to its threshold
    interval: 15s
    input_series:
      - series: 'up{job="trine",node="node1"}'
        values: "1x77 0x3"
    alert_rule_test:
      - eval_time: 20m
        alertname: TrineNodeDown
        exp_alerts: []
  - name: TrineNotReady fires
    interval: 15s
    input_series:
      - series: 'trine_ready{node="node1"}'
        values: "0x80"
    alert_rule_test:
      - eval_time: 20m
        alertname: TrineNotReady
        exp_alerts:
          - exp_labels: { node: "node1", severity: "warning" }
            exp_annotations:
              summary: "node1 is not ready"
              description: "The node runs and cannot serve all it is for. Its /readyz says which group lacks what."
  - name: TrineNotReady is quiet next to its threshold
    interval: 15s
    input_series:
      - series: 'trine_ready{node="node1"}'
        values: "1x74 0x6"
    alert_rule_test:
      - eval_time: 20m
        alertname: TrineNotReady
        exp_alerts: []
  - name: TrineRestarting fires
    interval: 15s
    input_series:
      - series: 'trine_uptime_seconds{node="node1"}'
        values: "0+15x60 0+15x5 0+15x5 0+15x20"
    alert_rule_test:
      - eval_time: 20m
        alertname: TrineRestarting
        exp_alerts:
          - exp_labels: { node: "node1", severity: "warning" }
            exp_annotations:
              summary: "node1 starts again and again"
              description: "The process has started more than twice in 15 minutes. Its log says why it ended."
  - name: TrineRestarting is quiet next to its threshold
    interval: 15s
    input_series:
      - series: 'trine_uptime_seconds{node="node1"}'
        values: "0+15x60 0+15x5 0+15x40"
    alert_rule_test:
      - eval_time: 20m
        alertname: TrineRestarting
        exp_alerts: []
  - name: TrineCopiesMissing fires
    interval: 15s
    input_series:
      - series: 'trine_placement_missing_copies{node="node1",group="1"}'
        values: "1x80"
    alert_rule_test:
      - eval_time: 20m
        alertname: TrineCopiesMissing
        exp_alerts:
          - exp_labels: { group: "1", severity: "warning" }
            exp_annotations:
              summary: "Group 1 lacks a copy"
              description: "The copy is on a dead node, or has no node. `trine cluster plan` shows whether a repair is planned."
  - name: TrineCopiesMissing is quiet next to its threshold
    interval: 15s
    input_series:
      - series: 'trine_placement_missing_copies{node="node1",group="1"}'
        values: "0x22 1x58"
    alert_rule_test:
      - eval_time: 20m
        alertname: TrineCopiesMissing
        exp_alerts: []
  - name: TrineZoneCritical fires
    interval: 15s
    input_series:
      - series: 'trine_placement_zone_critical_groups{node="node1",zone="a"}'
        values: "1x80"
    alert_rule_test:
      - eval_time: 20m
        alertname: TrineZoneCritical
        exp_alerts:
          - exp_labels: { zone: "a", severity: "warning" }
            exp_annotations:
              summary: "The loss of zone a would stop a group"
              description: "The other zones do not have a majority of that group. `trine cluster plan` names it."
  - name: TrineZoneCritical is quiet next to its threshold
    interval: 15s
    input_series:
      - series: 'trine_placement_zone_critical_groups{node="node1",zone="a"}'
        values: "0x22 1x58"
    alert_rule_test:
      - eval_time: 20m
        alertname: TrineZoneCritical
        exp_alerts: []
  - name: TrineVersionsDiffer fires
    interval: 15s
    input_series:
      - series: 'trine_build_info{node="node1",version="1"}'
        values: "1x300"
      - series: 'trine_build_info{node="node2",version="2"}'
        values: "1x300"
    alert_rule_test:
      - eval_time: 60m
        alertname: TrineVersionsDiffer
        exp_alerts:
          - exp_labels: { severity: "warning" }
            exp_annotations:
              summary: "The nodes run different versions"
              description: "An upgrade was begun and not finished. Versions side by side are for its minutes only."
  - name: TrineVersionsDiffer is quiet next to its threshold
    interval: 15s
    input_series:
      - series: 'trine_build_info{node="node1",version="1"}'
        values: "1x300"
      - series: 'trine_build_info{node="node2",version="1"}'
        values: "1x300"
    alert_rule_test:
      - eval_time: 60m
        alertname: TrineVersionsDiffer
        exp_alerts: []
  - name: TrineDiskFilling fires
    interval: 15s
    input_series:
      - series: 'trine_disk_free_bytes{node="node1"}'
        values: "19x80"
      - series: 'trine_disk_size_bytes{node="node1"}'
        values: "100x80"
    alert_rule_test:
      - eval_time: 20m
        alertname: TrineDiskFilling
        exp_alerts:
          - exp_labels: { node: "node1", severity: "warning" }
            exp_annotations:
              summary: "The disk of node1 is more than 80 % full"
              description: "When only the reserve is left, messages and cache writes are refused until there is free space again."
  - name: TrineDiskFilling is quiet next to its threshold
    interval: 15s
    input_series:
      - series: 'trine_disk_free_bytes{node="node1"}'
        values: "21x80"
      - series: 'trine_disk_size_bytes{node="node1"}'
        values: "100x80"
    alert_rule_test:
      - eval_time: 20m
        alertname: TrineDiskFilling
        exp_alerts: []
  - name: TrineDiskAlmostFull fires
    interval: 15s
    input_series:
      - series: 'trine_disk_free_bytes{node="node1"}'
        values: "4x80"
      - series: 'trine_disk_size_bytes{node="node1"}'
        values: "100x80"
    alert_rule_test:
      - eval_time: 20m
        alertname: TrineDiskAlmostFull
        exp_alerts:
          - exp_labels: { node: "node1", severity: "critical" }
            exp_annotations:
              summary: "The disk of node1 is more than 95 % full"
              description: "When only the reserve is left, messages and cache writes are refused until there is free space again."
  - name: TrineDiskAlmostFull is quiet next to its threshold
    interval: 15s
    input_series:
      - series: 'trine_disk_free_bytes{node="node1"}'
        values: "6x80"
      - series: 'trine_disk_size_bytes{node="node1"}'
        values: "100x80"
    alert_rule_test:
      - eval_time: 20m
        alertname: TrineDiskAlmostFull
        exp_alerts: []
  - name: TrineRoomShort fires
    interval: 15s
    input_series:
      - series: 'trine_room_short{node="node1",resource="disk"}'
        values: "1x80"
    alert_rule_test:
      - eval_time: 20m
        alertname: TrineRoomShort
        exp_alerts:
          - exp_labels: { node: "node1", resource: "disk", severity: "critical" }
            exp_annotations:
              summary: "node1 is short of space: disk"
              description: "The groups of this node refuse messages, cache writes and declarations. They still take everything that frees space."
  - name: TrineRoomShort is quiet next to its threshold
    interval: 15s
    input_series:
      - series: 'trine_room_short{node="node1",resource="disk"}'
        values: "0x80"
    alert_rule_test:
      - eval_time: 20m
        alertname: TrineRoomShort
        exp_alerts: []
  - name: TrineNearALimit fires
    interval: 15s
    input_series:
      - series: 'trine_limit_used_ratio{node="node1",table="fences",identity="billing"}'
        values: "0.81x80"
      - series: 'trine_limit_used_ratio{node="node1",table="cache_bytes",identity="jobs"}'
        values: "0.98x80"
    alert_rule_test:
      - eval_time: 20m
        alertname: TrineNearALimit
        exp_alerts:
          - exp_labels: { table: "fences", identity: "billing", severity: "warning" }
            exp_annotations:
              summary: "The table fences is more than 80 % full for billing"
              description: "At the limit, requests that add to it are refused. `trine status` names the group. Remove what is not needed, or raise the quota under `shares` in the access file."
          - exp_labels: { table: "cache_bytes", identity: "jobs", severity: "warning" }
            exp_annotations:
              summary: "The table cache_bytes is more than 80 % full for jobs"
              description: "At the limit, requests that add to it are refused. `trine status` names the group. Remove what is not needed, or raise the quota under `shares` in the access file."
  - name: TrineNearALimit is quiet next to its threshold
    interval: 15s
    input_series:
      - series: 'trine_limit_used_ratio{node="node1",table="fences",identity="billing"}'
        values: "0.79x80"
    alert_rule_test:
      - eval_time: 20m
        alertname: TrineNearALimit
        exp_alerts: []
  - name: TrineDamageNotRepaired fires
    interval: 15s
    input_series:
      - series: 'trine_damaged_bodies{node="node1",group="0"}'
        values: "1x80"
    alert_rule_test:
      - eval_time: 20m
        alertname: TrineDamageNotRepaired
        exp_alerts:
          - exp_labels: { node: "node1", severity: "critical" }
            exp_annotations:
              summary: "node1 has damaged data that it cannot repair"
              description: "No replica that answers has an intact copy of a message or a cache value. Start the nodes that are down, and run `trine doctor`."
  - name: TrineDamageNotRepaired is quiet next to its threshold
    interval: 15s
    input_series:
      - series: 'trine_damaged_bodies{node="node1",group="0"}'
        values: "0x70 1x10"
    alert_rule_test:
      - eval_time: 20m
        alertname: TrineDamageNotRepaired
        exp_alerts: []
  - name: TrineDiskDamagesData fires
    interval: 15s
    input_series:
      - series: 'trine_repaired_bodies_total{node="node1",group="0"}'
        values: "0x60 1x20"
    alert_rule_test:
      - eval_time: 20m
        alertname: TrineDiskDamagesData
        exp_alerts:
          - exp_labels: { node: "node1", severity: "warning" }
            exp_annotations:
              summary: "node1 has found damaged data"
              description: "The node repairs itself from the other replicas, but its disk may be failing. Check it, and replace it if this repeats."
  - name: TrineDiskDamagesData is quiet next to its threshold
    interval: 15s
    input_series:
      - series: 'trine_repaired_bodies_total{node="node1",group="0"}'
        values: "1x80"
    alert_rule_test:
      - eval_time: 20m
        alertname: TrineDiskDamagesData
        exp_alerts: []
  - name: TrineDiskHangs fires
    interval: 5s
    input_series:
      - series: 'trine_disk_wait_seconds{node="node1",work="log"}'
        values: "0 0 0 4"
    alert_rule_test:
      - eval_time: 15s
        alertname: TrineDiskHangs
        exp_alerts:
          - exp_labels: { node: "node1", work: "log", severity: "critical" }
            exp_annotations:
              summary: "The disk of node1 does not answer: log"
              description: "The node acknowledges nothing while its disk hangs, so the cluster may not survive the loss of another node."
  - name: TrineDiskHangs is quiet next to its threshold
    interval: 5s
    input_series:
      - series: 'trine_disk_wait_seconds{node="node1",work="log"}'
        values: "0 3 0 3"
    alert_rule_test:
      - eval_time: 15s
        alertname: TrineDiskHangs
        exp_alerts: []
  - name: TrineLogLinesDropped fires
    interval: 15s
    input_series:
      - series: 'trine_log_lines_dropped_total{node="node1"}'
        values: "0x70 1x10"
    alert_rule_test:
      - eval_time: 20m
        alertname: TrineLogLinesDropped
        exp_alerts:
          - exp_labels: { node: "node1", severity: "warning" }
            exp_annotations:
              summary: "node1 drops log lines"
              description: "Nobody reads its standard error, or not fast enough. The node goes on serving."
  - name: TrineLogLinesDropped is quiet next to its threshold
    interval: 15s
    input_series:
      - series: 'trine_log_lines_dropped_total{node="node1"}'
        values: "7x80"
    alert_rule_test:
      - eval_time: 20m
        alertname: TrineLogLinesDropped
        exp_alerts: []
  - name: TrineErasureWaits fires
    interval: 15s
    input_series:
      - series: 'trine_erasure_waiting_seconds{node="node1"}'
        values: "3601x80"
    alert_rule_test:
      - eval_time: 20m
        alertname: TrineErasureWaits
        exp_alerts:
          - exp_labels: { node: "node1", severity: "warning" }
            exp_annotations:
              summary: "The files of node1 still have erased jobs"
              description: "Rewriting its files needs free space, and intact bodies. `trine doctor` says what it lacks."
  - name: TrineErasureWaits is quiet next to its threshold
    interval: 15s
    input_series:
      - series: 'trine_erasure_waiting_seconds{node="node1"}'
        values: "3600x80"
    alert_rule_test:
      - eval_time: 20m
        alertname: TrineErasureWaits
        exp_alerts: []
  - name: TrineOpenFilesHigh fires
    interval: 15s
    input_series:
      - series: 'trine_open_files{node="node1"}'
        values: "81x80"
      - series: 'trine_open_files_max{node="node1"}'
        values: "100x80"
    alert_rule_test:
      - eval_time: 20m
        alertname: TrineOpenFilesHigh
        exp_alerts:
          - exp_labels: { node: "node1", severity: "warning" }
            exp_annotations:
              summary: "node1 has most of its files open"
              description: "Connections, and then the log, are refused where no file can be opened."
  - name: TrineOpenFilesHigh is quiet next to its threshold
    interval: 15s
    input_series:
      - series: 'trine_open_files{node="node1"}'
        values: "79x80"
      - series: 'trine_open_files_max{node="node1"}'
        values: "100x80"
    alert_rule_test:
      - eval_time: 20m
        alertname: TrineOpenFilesHigh
        exp_alerts: []
  - name: TrineConnectionsRefused fires
    interval: 15s
    input_series:
      - series: 'trine_refused_total{node="node1",reason="overloaded"}'
        values: "0+3x80"
      - series: 'trine_refused_total{node="node1",reason="handshake"}'
        values: "0+3x80"
    alert_rule_test:
      - eval_time: 20m
        alertname: TrineConnectionsRefused
        exp_alerts:
          - exp_labels: { node: "node1", reason: "overloaded", severity: "warning" }
            exp_annotations:
              summary: "node1 refuses: overloaded"
              description: "More than one connection or request in ten seconds is refused on arrival: a limit is reached, or somebody comes without the right credentials or cluster."
  - name: TrineConnectionsRefused is quiet next to its threshold
    interval: 15s
    input_series:
      - series: 'trine_refused_total{node="node1",reason="overloaded"}'
        values: "0+1x80"
      - series: 'trine_refused_total{node="node1",reason="handshake"}'
        values: "0+30x80"
    alert_rule_test:
      - eval_time: 20m
        alertname: TrineConnectionsRefused
        exp_alerts: []
  - name: TrineRequestsFail fires
    interval: 15s
    input_series:
      - series: 'trine_requests_total{node="node1",outcome="ok"}'
        values: "0+94x80"
      - series: 'trine_requests_total{node="node1",outcome="not_done"}'
        values: "0+6x80"
    alert_rule_test:
      - eval_time: 20m
        alertname: TrineRequestsFail
        exp_alerts:
          - exp_labels: { node: "node1", severity: "warning" }
            exp_annotations:
              summary: "More than 5 % of the requests to node1 are not done"
              description: "Not what the state refuses, such as a lock that is held, but requests without a leader, a lease or an answer in time."
  - name: TrineRequestsFail is quiet next to its threshold
    interval: 15s
    input_series:
      - series: 'trine_requests_total{node="node1",outcome="ok"}'
        values: "0+96x80"
      - series: 'trine_requests_total{node="node1",outcome="not_done"}'
        values: "0+4x80"
      - series: 'trine_requests_total{node="node1",outcome="refused"}'
        values: "0+90x80"
    alert_rule_test:
      - eval_time: 20m
        alertname: TrineRequestsFail
        exp_alerts: []
  - name: TrinePeerDisconnected fires
    interval: 15s
    input_series:
      - series: 'trine_peer_connected{node="node1",peer="node2"}'
        values: "0x80"
    alert_rule_test:
      - eval_time: 20m
        alertname: TrinePeerDisconnected
        exp_alerts:
          - exp_labels: { node: "node1", peer: "node2", severity: "warning" }
            exp_annotations:
              summary: "node1 has no connection to node2"
              description: "The peer is down, or the network between the two is. If both are up, look at the network and at the credentials."
  - name: TrinePeerDisconnected is quiet next to its threshold
    interval: 15s
    input_series:
      - series: 'trine_peer_connected{node="node1",peer="node2"}'
        values: "1x78 0x2"
    alert_rule_test:
      - eval_time: 20m
        alertname: TrinePeerDisconnected
        exp_alerts: []
  - name: TrineCertificateEnds fires
    interval: 15s
    input_series:
      - series: 'trine_certificate_left_seconds{node="node1"}'
        values: "2591999-15x80"
    alert_rule_test:
      - eval_time: 20m
        alertname: TrineCertificateEnds
        exp_alerts:
          - exp_labels: { node: "node1", severity: "warning" }
            exp_annotations:
              summary: "node1 needs a new certificate within 30 days"
              description: "Put the new one in the place of the old one: the node takes it within 10 s, without a restart."
  - name: TrineCertificateEnds is quiet next to its threshold
    interval: 15s
    input_series:
      - series: 'trine_certificate_left_seconds{node="node1"}'
        values: "2593201-15x80"
    alert_rule_test:
      - eval_time: 20m
        alertname: TrineCertificateEnds
        exp_alerts: []
  - name: TrineCertificateEndsSoon fires
    interval: 15s
    input_series:
      - series: 'trine_certificate_left_seconds{node="node1"}'
        values: "604799-15x80"
    alert_rule_test:
      - eval_time: 20m
        alertname: TrineCertificateEndsSoon
        exp_alerts:
          - exp_labels: { node: "node1", severity: "critical" }
            exp_annotations:
              summary: "node1 needs a new certificate within 7 days"
              description: "When the old one has ended, other nodes and clients refuse to connect. Connections that are open stay."
  - name: TrineCertificateEndsSoon is quiet next to its threshold
    interval: 15s
    input_series:
      - series: 'trine_certificate_left_seconds{node="node1"}'
        values: "606001-15x80"
    alert_rule_test:
      - eval_time: 20m
        alertname: TrineCertificateEndsSoon
        exp_alerts: []
  - name: TrineSqsCertificateEnds fires
    interval: 1m
    input_series:
      - series: 'trine_sqs_certificate_left_seconds{node="node1"}'
        values: "1209599x10"
    alert_rule_test:
      - eval_time: 10m
        alertname: TrineSqsCertificateEnds
        exp_alerts:
          - exp_labels: { node: "node1", severity: "warning" }
            exp_annotations:
              summary: "The SQS port of node1 needs a new certificate within 14 days"
              description: "Its renewal has failed. When the certificate has ended, clients of SQS refuse to connect."
  - name: TrineSqsCertificateEnds is quiet next to its threshold
    interval: 1m
    input_series:
      - series: 'trine_sqs_certificate_left_seconds{node="node1"}'
        values: "1209600x10"
    alert_rule_test:
      - eval_time: 10m
        alertname: TrineSqsCertificateEnds
        exp_alerts: []
  - name: TrineBackupOld fires
    interval: 1m
    input_series:
      - series: 'trine_backup_age_seconds{node="node1"}'
        values: "43801x10"
      - series: 'trine_backup_age_limit_seconds{node="node1"}'
        values: "43800x10"
      - series: 'trine_backup_age_seconds{node="node2"}'
        values: "Inf Inf Inf Inf Inf Inf Inf Inf Inf Inf Inf"
      - series: 'trine_backup_age_limit_seconds{node="node2"}'
        values: "93600x10"
    alert_rule_test:
      - eval_time: 10m
        alertname: TrineBackupOld
        exp_alerts:
          - exp_labels: { severity: "warning" }
            exp_annotations:
              summary: "The last verified backup is overdue"
              description: "The job that runs `trine backup` has stopped or fails. Its output says why."
  - name: TrineBackupOld is quiet next to its threshold
    interval: 1m
    input_series:
      - series: 'trine_backup_age_seconds{node="node1"}'
        values: "43800x10"
      - series: 'trine_backup_age_limit_seconds{node="node1"}'
        values: "43800x10"
      - series: 'trine_backup_age_seconds{node="node2"}'
        values: "99999x10"
      - series: 'trine_backup_age_limit_seconds{node="node2"}'
        values: "720x10"
    alert_rule_test:
      - eval_time: 10m
        alertname: TrineBackupOld
        exp_alerts: []
  - name: TrineBackupOld is quiet without any backup
    interval: 1m
    input_series:
      - series: 'trine_backup_age_seconds{node="node1"}'
        values: "Inf Inf Inf Inf Inf Inf Inf Inf Inf Inf Inf"
      - series: 'trine_backup_age_limit_seconds{node="node1"}'
        values: "93600x10"
    alert_rule_test:
      - eval_time: 10m
        alertname: TrineBackupOld
        exp_alerts: []
  - name: TrineNoBackup fires
    interval: 1m
    input_series:
      - series: 'trine_backup_age_seconds{node="node1"}'
        values: "Inf Inf Inf Inf Inf Inf Inf Inf Inf Inf Inf"
      - series: 'trine_uptime_seconds{node="node1"}'
        values: "93601x10"
    alert_rule_test:
      - eval_time: 10m
        alertname: TrineNoBackup
        exp_alerts:
          - exp_labels: { severity: "warning" }
            exp_annotations:
              summary: "The cluster has no backup"
              description: "Replicas do not undo a mistake. Run `trine backup --every 6h --keep 14 DIR`, or silence this alert if the data needs no backup."
  - name: TrineNoBackup is quiet next to its threshold
    interval: 1m
    input_series:
      - series: 'trine_backup_age_seconds{node="node1"}'
        values: "Inf Inf Inf Inf Inf Inf Inf Inf Inf Inf Inf"
      - series: 'trine_uptime_seconds{node="node1"}'
        values: "93600x10"
    alert_rule_test:
      - eval_time: 10m
        alertname: TrineNoBackup
        exp_alerts: []
  - name: TrineNoBackup is quiet if one node knows of a backup
    interval: 1m
    input_series:
      - series: 'trine_backup_age_seconds{node="node1"}'
        values: "Inf Inf Inf Inf Inf Inf Inf Inf Inf Inf Inf"
      - series: 'trine_backup_age_seconds{node="node2"}'
        values: "60x10"
      - series: 'trine_uptime_seconds{node="node1"}'
        values: "93601x10"
    alert_rule_test:
      - eval_time: 10m
        alertname: TrineNoBackup
        exp_alerts: []
  - name: TrineExposed fires
    interval: 15s
    input_series:
      - series: 'trine_exposed{node="node1"}'
        values: "1x80"
    alert_rule_test:
      - eval_time: 20m
        alertname: TrineExposed
        exp_alerts:
          - exp_labels: { node: "node1", severity: "warning" }
            exp_annotations:
              summary: "node1 can be reached without TLS"
              description: "A port off loopback does not require TLS. Require it, or start the node with --insecure if this is meant."
  - name: TrineExposed is quiet next to its threshold
    interval: 15s
    input_series:
      - series: 'trine_exposed{node="node1"}'
        values: "0x62 1x18"
    alert_rule_test:
      - eval_time: 20m
        alertname: TrineExposed
        exp_alerts: []
  - name: TrineFileUnusable fires
    interval: 15s
    input_series:
      - series: 'trine_file_unusable{node="node1",file="access"}'
        values: "1x80"
    alert_rule_test:
      - eval_time: 20m
        alertname: TrineFileUnusable
        exp_alerts:
          - exp_labels: { node: "node1", file: "access", severity: "warning" }
            exp_annotations:
              summary: "node1 cannot use a changed file: access"
              description: "The node keeps the one before it, and cannot start again with this one. Its log says why."
  - name: TrineFileUnusable is quiet next to its threshold
    interval: 15s
    input_series:
      - series: 'trine_file_unusable{node="node1",file="access"}'
        values: "0x62 1x18"
    alert_rule_test:
      - eval_time: 20m
        alertname: TrineFileUnusable
        exp_alerts: []
  - name: TrineClocksDiffer fires
    interval: 15s
    input_series:
      - series: 'trine_peer_clock_ahead_seconds{node="node1",peer="node2"}'
        values: "-1.2x80"
    alert_rule_test:
      - eval_time: 20m
        alertname: TrineClocksDiffer
        exp_alerts:
          - exp_labels: { node: "node1", peer: "node2", severity: "warning" }
            exp_annotations:
              summary: "node1 and node2 have different times"
              description: "Their wall clocks are more than a second apart. Leases and delays do not mind; messages with a wall-clock time come early or late by as much."
  - name: TrineClocksDiffer is quiet next to its threshold
    interval: 15s
    input_series:
      - series: 'trine_peer_clock_ahead_seconds{node="node1",peer="node2"}'
        values: "1.2x78 0.9x2"
    alert_rule_test:
      - eval_time: 20m
        alertname: TrineClocksDiffer
        exp_alerts: []
  - name: TrineClockJumps fires
    interval: 15s
    input_series:
      - series: 'trine_clock_pauses_total{node="node1"}'
        values: "0x40 1 2 3x38"
    alert_rule_test:
      - eval_time: 20m
        alertname: TrineClockJumps
        exp_alerts:
          - exp_labels: { node: "node1", severity: "warning" }
            exp_annotations:
              summary: "The clock of node1 jumps"
              description: "Its wall clock went forward by itself more than twice in 15 minutes: the machine is paused, or somebody sets the clock. The node drops its cache and its leader lease each time."
  - name: TrineClockJumps is quiet next to its threshold
    interval: 15s
    input_series:
      - series: 'trine_clock_pauses_total{node="node1"}'
        values: "0x40 1 2x39"
    alert_rule_test:
      - eval_time: 20m
        alertname: TrineClockJumps
        exp_alerts: []
  - name: TrineNoLeader fires
    interval: 15s
    input_series:
      - series: 'trine_raft_leader{node="node1",group="0"}'
        values: "0x80"
      - series: 'trine_raft_leader{node="node2",group="0"}'
        values: "0x80"
    alert_rule_test:
      - eval_time: 20m
        alertname: TrineNoLeader
        exp_alerts:
          - exp_labels: { group: "0", severity: "critical" }
            exp_annotations:
              summary: "Group 0 has no leader"
              description: "Nothing that goes through the group's log is done. A failover takes 3 seconds; this is longer, so a majority of the nodes is away or cannot hear each other."
  - name: TrineNoLeader is quiet next to its threshold
    interval: 15s
    input_series:
      - series: 'trine_raft_leader{node="node1",group="0"}'
        values: "0x80"
      - series: 'trine_raft_leader{node="node2",group="0"}'
        values: "1x80"
    alert_rule_test:
      - eval_time: 20m
        alertname: TrineNoLeader
        exp_alerts: []
  - name: TrineLeaderUnknown fires
    interval: 15s
    input_series:
      - series: 'trine_raft_leader_known{node="node1",group="0"}'
        values: "0x80"
    alert_rule_test:
      - eval_time: 20m
        alertname: TrineLeaderUnknown
        exp_alerts:
          - exp_labels: { node: "node1", group: "0", severity: "warning" }
            exp_annotations:
              summary: "node1 knows no leader of group 0"
              description: "The others may have one: then this node is cut off from them."
  - name: TrineLeaderUnknown is quiet next to its threshold
    interval: 15s
    input_series:
      - series: 'trine_raft_leader_known{node="node1",group="0"}'
        values: "1x79 0x1"
    alert_rule_test:
      - eval_time: 20m
        alertname: TrineLeaderUnknown
        exp_alerts: []
  - name: TrineLeaderChanges fires
    interval: 15s
    input_series:
      - series: 'trine_raft_leader_changes_total{node="node1",group="0"}'
        values: "1x60 2x5 3x5 4x10"
    alert_rule_test:
      - eval_time: 20m
        alertname: TrineLeaderChanges
        exp_alerts:
          - exp_labels: { group: "0", severity: "warning" }
            exp_annotations:
              summary: "Group 0 has changed its leader more than twice in 10 minutes"
              description: "A restart costs two: away from the node, and back. More means slow disks, a slow network, or nodes that are starved of CPU time."
  - name: TrineLeaderChanges is quiet next to its threshold
    interval: 15s
    input_series:
      - series: 'trine_raft_leader_changes_total{node="node1",group="0"}'
        values: "1x60 2x5 3x15"
    alert_rule_test:
      - eval_time: 20m
        alertname: TrineLeaderChanges
        exp_alerts: []
  - name: TrineProposalsOverloaded fires
    interval: 15s
    input_series:
      - series: 'trine_raft_proposals_refused_total{node="node1",group="0",reason="overloaded"}'
        values: "0+1x80"
    alert_rule_test:
      - eval_time: 20m
        alertname: TrineProposalsOverloaded
        exp_alerts:
          - exp_labels: { group: "0", severity: "warning" }
            exp_annotations:
              summary: "Group 0 refuses commands"
              description: "Too many bytes wait for their commit: a majority of the disks, or the network to them, does not keep up."
  - name: TrineProposalsOverloaded is quiet next to its threshold
    interval: 15s
    input_series:
      - series: 'trine_raft_proposals_refused_total{node="node1",group="0",reason="overloaded"}'
        values: "7x80"
      - series: 'trine_raft_proposals_refused_total{node="node1",group="0",reason="not_leader"}'
        values: "0+1x80"
    alert_rule_test:
      - eval_time: 20m
        alertname: TrineProposalsOverloaded
        exp_alerts: []
  - name: TrineFollowerBehind fires
    interval: 15s
    input_series:
      - series: 'trine_raft_peer_lag_entries{node="node1",group="0",peer="node2"}'
        values: "10001x80"
    alert_rule_test:
      - eval_time: 20m
        alertname: TrineFollowerBehind
        exp_alerts:
          - exp_labels: { group: "0", peer: "node2", severity: "warning" }
            exp_annotations:
              summary: "node2 is far behind in group 0"
              description: "The node is down or slow. Until it has caught up, the group lives on the others alone."
  - name: TrineFollowerBehind is quiet next to its threshold
    interval: 15s
    input_series:
      - series: 'trine_raft_peer_lag_entries{node="node1",group="0",peer="node2"}'
        values: "10000x80"
    alert_rule_test:
      - eval_time: 20m
        alertname: TrineFollowerBehind
        exp_alerts: []
  - name: TrineCommitSlow fires
    interval: 15s
    input_series:
      - series: 'trine_raft_commit_seconds_bucket{node="node1",group="0",le="0.25"}'
        values: "0+98x100"
      - series: 'trine_raft_commit_seconds_bucket{node="node1",group="0",le="0.5"}'
        values: "0+100x100"
      - series: 'trine_raft_commit_seconds_bucket{node="node1",group="0",le="+Inf"}'
        values: "0+100x100"
    alert_rule_test:
      - eval_time: 20m
        alertname: TrineCommitSlow
        exp_alerts:
          - exp_labels: { group: "0", severity: "warning" }
            exp_annotations:
              summary: "Commits of group 0 take more than 250 ms"
              description: "One in a hundred. Compare the syncs of the disks with the round trips between the nodes: it is one of the two."
  - name: TrineCommitSlow is quiet next to its threshold
    interval: 15s
    input_series:
      - series: 'trine_raft_commit_seconds_bucket{node="node1",group="0",le="0.25"}'
        values: "0+99x100"
      - series: 'trine_raft_commit_seconds_bucket{node="node1",group="0",le="0.5"}'
        values: "0+100x100"
      - series: 'trine_raft_commit_seconds_bucket{node="node1",group="0",le="+Inf"}'
        values: "0+100x100"
    alert_rule_test:
      - eval_time: 20m
        alertname: TrineCommitSlow
        exp_alerts: []
  - name: TrineLogSyncSlow fires
    interval: 15s
    input_series:
      - series: 'trine_log_fsync_seconds_bucket{node="node1",le="0.5"}'
        values: "0+98x100"
      - series: 'trine_log_fsync_seconds_bucket{node="node1",le="1"}'
        values: "0+100x100"
      - series: 'trine_log_fsync_seconds_bucket{node="node1",le="+Inf"}'
        values: "0+100x100"
    alert_rule_test:
      - eval_time: 20m
        alertname: TrineLogSyncSlow
        exp_alerts:
          - exp_labels: { node: "node1", severity: "critical" }
            exp_annotations:
              summary: "The disk of node1 takes more than 500 ms to sync"
              description: "One sync in a hundred. Everything that is acknowledged waits for it, and a leader that waits much longer steps down."
  - name: TrineLogSyncSlow is quiet next to its threshold
    interval: 15s
    input_series:
      - series: 'trine_log_fsync_seconds_bucket{node="node1",le="0.5"}'
        values: "0+99x100"
      - series: 'trine_log_fsync_seconds_bucket{node="node1",le="1"}'
        values: "0+100x100"
      - series: 'trine_log_fsync_seconds_bucket{node="node1",le="+Inf"}'
        values: "0+100x100"
    alert_rule_test:
      - eval_time: 20m
        alertname: TrineLogSyncSlow
        exp_alerts: []
  - name: TrinePeerRoundTripSlow fires
    interval: 15s
    input_series:
      - series: 'trine_peer_round_trip_seconds_bucket{node="node1",peer="node2",le="0.15"}'
        values: "0+98x100"
      - series: 'trine_peer_round_trip_seconds_bucket{node="node1",peer="node2",le="0.3"}'
        values: "0+100x100"
      - series: 'trine_peer_round_trip_seconds_bucket{node="node1",peer="node2",le="+Inf"}'
        values: "0+100x100"
    alert_rule_test:
      - eval_time: 20m
        alertname: TrinePeerRoundTripSlow
        exp_alerts:
          - exp_labels: { node: "node1", peer: "node2", severity: "warning" }
            exp_annotations:
              summary: "From node1 to node2 and back takes more than 150 ms"
              description: "One heartbeat in a hundred. No disk is part of it: the network is slow, or one of the nodes is short of CPU time."
  - name: TrinePeerRoundTripSlow is quiet next to its threshold
    interval: 15s
    input_series:
      - series: 'trine_peer_round_trip_seconds_bucket{node="node1",peer="node2",le="0.15"}'
        values: "0+99x100"
      - series: 'trine_peer_round_trip_seconds_bucket{node="node1",peer="node2",le="0.3"}'
        values: "0+100x100"
      - series: 'trine_peer_round_trip_seconds_bucket{node="node1",peer="node2",le="+Inf"}'
        values: "0+100x100"
    alert_rule_test:
      - eval_time: 20m
        alertname: TrinePeerRoundTripSlow
        exp_alerts: []
  - name: TrinePeerBufferFull fires
    interval: 15s
    input_series:
      - series: 'trine_peer_dropped_total{node="node1",reason="full"}'
        values: "0+16x80"
    alert_rule_test:
      - eval_time: 20m
        alertname: TrinePeerBufferFull
        exp_alerts:
          - exp_labels: { node: "node1", severity: "warning" }
            exp_annotations:
              summary: "node1 throws messages between nodes away"
              description: "A buffer is full because a peer, or this node, does not keep up. All is sent again, later."
  - name: TrinePeerBufferFull is quiet next to its threshold
    interval: 15s
    input_series:
      - series: 'trine_peer_dropped_total{node="node1",reason="full"}'
        values: "0+14x80"
      - series: 'trine_peer_dropped_total{node="node1",reason="away"}'
        values: "0+100x80"
    alert_rule_test:
      - eval_time: 20m
        alertname: TrinePeerBufferFull
        exp_alerts: []
  - name: TrineQueueBacklog fires
    interval: 15s
    input_series:
      - series: 'trine_queue_ready{node="node1",group="0"}'
        values: "100001x80"
    alert_rule_test:
      - eval_time: 20m
        alertname: TrineQueueBacklog
        exp_alerts:
          - exp_labels: { group: "0", severity: "warning" }
            exp_annotations:
              summary: "More than 100,000 messages wait in group 0"
              description: "Consumers do not keep up, or are gone. The group takes 10 million."
  - name: TrineQueueBacklog names its queue through a change of leader
    interval: 15s
    input_series:
      - series: 'trine_queue_ready{node="node1",group="0"}'
        values: "200001x80"
      - series: 'trine_per_queue_messages{node="node1",group="0",queue="mail",state="ready"}'
        values: "100001x76 stale"
      - series: 'trine_per_queue_messages{node="node2",group="0",queue="mail",state="ready"}'
        values: "_x78 100001x2"
      - series: 'trine_per_queue_messages{node="node1",group="0",queue="calm",state="ready"}'
        values: "100000x80"
    alert_rule_test:
      - eval_time: 20m
        alertname: TrineQueueBacklog
        exp_alerts:
          - exp_labels: { group: "0", queue: "mail", severity: "warning" }
            exp_annotations:
              summary: "More than 100,000 messages wait in queue mail of group 0"
              description: "Consumers do not keep up, or are gone. The group takes 10 million."
  - name: TrineQueueBacklog is quiet next to its threshold
    interval: 15s
    input_series:
      - series: 'trine_queue_ready{node="node1",group="0"}'
        values: "100000x80"
    alert_rule_test:
      - eval_time: 20m
        alertname: TrineQueueBacklog
        exp_alerts: []
  - name: TrineQueueAlmostFull fires
    interval: 15s
    input_series:
      - series: 'trine_queue_ready{node="node1",group="0"}'
        values: "5000001x80"
      - series: 'trine_queue_in_flight{node="node1",group="0"}'
        values: "1000000x80"
      - series: 'trine_queue_delayed{node="node1",group="0"}'
        values: "1000000x80"
      - series: 'trine_queue_dead{node="node1",group="0"}'
        values: "2000000x80"
    alert_rule_test:
      - eval_time: 20m
        alertname: TrineQueueAlmostFull
        exp_alerts:
          - exp_labels: { group: "0", severity: "critical" }
            exp_annotations:
              summary: "Group 0 has space for less than a million messages"
              description: "At 10 million, delayed and dead ones included, all queues of the group refuse messages with QueueFull."
  - name: TrineQueueAlmostFull is quiet next to its threshold
    interval: 15s
    input_series:
      - series: 'trine_queue_ready{node="node1",group="0"}'
        values: "5000000x80"
      - series: 'trine_queue_in_flight{node="node1",group="0"}'
        values: "1000000x80"
      - series: 'trine_queue_delayed{node="node1",group="0"}'
        values: "1000000x80"
      - series: 'trine_queue_dead{node="node1",group="0"}'
        values: "2000000x80"
    alert_rule_test:
      - eval_time: 20m
        alertname: TrineQueueAlmostFull
        exp_alerts: []
  - name: TrineQueueOldestMessage fires
    interval: 15s
    input_series:
      - series: 'trine_queue_oldest_ready_seconds{node="node1",group="0"}'
        values: "61x80"
    alert_rule_test:
      - eval_time: 20m
        alertname: TrineQueueOldestMessage
        exp_alerts:
          - exp_labels: { group: "0", severity: "warning" }
            exp_annotations:
              summary: "A message of group 0 waits for more than a minute"
              description: "Its queue has no consumer, or too few. `trine queue explain` tells which it is."
  - name: TrineQueueOldestMessage names its queue through a change of leader
    interval: 15s
    input_series:
      - series: 'trine_queue_oldest_ready_seconds{node="node1",group="0"}'
        values: "121x80"
      - series: 'trine_per_queue_oldest_ready_seconds{node="node1",group="0",queue="mail"}'
        values: "61x76 stale"
      - series: 'trine_per_queue_oldest_ready_seconds{node="node2",group="0",queue="mail"}'
        values: "_x78 61x2"
      - series: 'trine_per_queue_oldest_ready_seconds{node="node1",group="0",queue="calm"}'
        values: "60x80"
    alert_rule_test:
      - eval_time: 20m
        alertname: TrineQueueOldestMessage
        exp_alerts:
          - exp_labels: { group: "0", queue: "mail", severity: "warning" }
            exp_annotations:
              summary: "A message of queue mail of group 0 waits for more than a minute"
              description: "Its queue has no consumer, or too few. `trine queue explain` tells which it is."
  - name: TrineQueueOldestMessage is quiet next to its threshold
    interval: 15s
    input_series:
      - series: 'trine_queue_oldest_ready_seconds{node="node1",group="0"}'
        values: "60x80"
    alert_rule_test:
      - eval_time: 20m
        alertname: TrineQueueOldestMessage
        exp_alerts: []
  - name: TrineQueueNotConsumed fires
    interval: 15s
    input_series:
      - series: 'trine_queue_ready{node="node1",group="0"}'
        values: "1x80"
      - series: 'trine_queue_delivered_total{node="node1",group="0"}'
        values: "5x80"
    alert_rule_test:
      - eval_time: 20m
        alertname: TrineQueueNotConsumed
        exp_alerts:
          - exp_labels: { group: "0", severity: "warning" }
            exp_annotations:
              summary: "Messages wait in group 0 and nobody takes any"
              description: "No delivery for five minutes: the consumers are gone, or the queue is paused."
  - name: TrineQueueNotConsumed names its queue through a change of leader
    interval: 15s
    input_series:
      - series: 'trine_queue_ready{node="node1",group="0"}'
        values: "1x80"
      - series: 'trine_per_queue_messages{node="node1",group="0",queue="mail",state="ready"}'
        values: "1x76 stale"
      - series: 'trine_per_queue_messages{node="node2",group="0",queue="mail",state="ready"}'
        values: "_x78 1x2"
      - series: 'trine_per_queue_messages{node="node1",group="0",queue="calm",state="ready"}'
        values: "0x80"
      - series: 'trine_queue_delivered_total{node="node1",group="0"}'
        values: "0+1x80"
      - series: 'trine_per_queue_delivered_total{node="node1",group="0",queue="mail"}'
        values: "5x76 stale"
      - series: 'trine_per_queue_delivered_total{node="node2",group="0",queue="mail"}'
        values: "_x78 0x2"
      - series: 'trine_per_queue_messages{node="node1",group="0",queue="busy",state="ready"}'
        values: "9x80"
      - series: 'trine_per_queue_delivered_total{node="node1",group="0",queue="busy"}'
        values: "0+1x80"
    alert_rule_test:
      - eval_time: 20m
        alertname: TrineQueueNotConsumed
        exp_alerts:
          - exp_labels: { group: "0", queue: "mail", severity: "warning" }
            exp_annotations:
              summary: "Messages wait in queue mail of group 0 and nobody takes any"
              description: "No delivery for five minutes: the consumers are gone, or the queue is paused."
  - name: TrineQueueNotConsumed is quiet next to its threshold
    interval: 15s
    input_series:
      - series: 'trine_queue_ready{node="node1",group="0"}'
        values: "1x80"
      - series: 'trine_queue_delivered_total{node="node1",group="0"}'
        values: "0+1x80"
    alert_rule_test:
      - eval_time: 20m
        alertname: TrineQueueNotConsumed
        exp_alerts: []
  - name: TrineQueueInFlight fires
    interval: 15s
    input_series:
      - series: 'trine_queue_in_flight{node="node1",group="0"}'
        values: "50001x80"
    alert_rule_test:
      - eval_time: 20m
        alertname: TrineQueueInFlight
        exp_alerts:
          - exp_labels: { group: "0", severity: "warning" }
            exp_annotations:
              summary: "More than 50,000 messages of group 0 are being processed"
              description: "Consumers take messages and do not acknowledge them, or take far more than they can process."
  - name: TrineQueueInFlight names its queue through a change of leader
    interval: 15s
    input_series:
      - series: 'trine_queue_in_flight{node="node1",group="0"}'
        values: "100001x80"
      - series: 'trine_per_queue_messages{node="node1",group="0",queue="mail",state="in_flight"}'
        values: "50001x76 stale"
      - series: 'trine_per_queue_messages{node="node2",group="0",queue="mail",state="in_flight"}'
        values: "_x78 50001x2"
      - series: 'trine_per_queue_messages{node="node1",group="0",queue="calm",state="in_flight"}'
        values: "50000x80"
    alert_rule_test:
      - eval_time: 20m
        alertname: TrineQueueInFlight
        exp_alerts:
          - exp_labels: { group: "0", queue: "mail", severity: "warning" }
            exp_annotations:
              summary: "More than 50,000 messages of queue mail of group 0 are being processed"
              description: "Consumers take messages and do not acknowledge them, or take far more than they can process."
  - name: TrineQueueInFlight is quiet next to its threshold
    interval: 15s
    input_series:
      - series: 'trine_queue_in_flight{node="node1",group="0"}'
        values: "50000x80"
    alert_rule_test:
      - eval_time: 20m
        alertname: TrineQueueInFlight
        exp_alerts: []
  - name: TrineQueueBytes fires
    interval: 15s
    input_series:
      - series: 'trine_queue_bytes{node="node1",group="0"}'
        values: "4294967297x80"
    alert_rule_test:
      - eval_time: 20m
        alertname: TrineQueueBytes
        exp_alerts:
          - exp_labels: { group: "0", severity: "warning" }
            exp_annotations:
              summary: "The messages of group 0 have more than 4 GiB"
              description: "All of it lies on the disk of every replica, and a node that was away for long is sent it in one piece."
  - name: TrineQueueBytes names its queue through a change of leader
    interval: 15s
    input_series:
      - series: 'trine_queue_bytes{node="node1",group="0"}'
        values: "8589934593x80"
      - series: 'trine_per_queue_bytes{node="node1",group="0",queue="mail"}'
        values: "4294967297x76 stale"
      - series: 'trine_per_queue_bytes{node="node2",group="0",queue="mail"}'
        values: "_x78 4294967297x2"
      - series: 'trine_per_queue_bytes{node="node1",group="0",queue="calm"}'
        values: "4294967296x80"
    alert_rule_test:
      - eval_time: 20m
        alertname: TrineQueueBytes
        exp_alerts:
          - exp_labels: { group: "0", queue: "mail", severity: "warning" }
            exp_annotations:
              summary: "The messages of queue mail of group 0 have more than 4 GiB"
              description: "All of it lies on the disk of every replica, and a node that was away for long is sent it in one piece."
  - name: TrineQueueBytes is quiet next to its threshold
    interval: 15s
    input_series:
      - series: 'trine_queue_bytes{node="node1",group="0"}'
        values: "4294967296x80"
    alert_rule_test:
      - eval_time: 20m
        alertname: TrineQueueBytes
        exp_alerts: []
  - name: TrineQueueRedeliveries fires
    interval: 15s
    input_series:
      - series: 'trine_queue_redelivered_total{node="node1",group="0"}'
        values: "0+11x80"
      - series: 'trine_queue_delivered_total{node="node1",group="0"}'
        values: "0+100x80"
    alert_rule_test:
      - eval_time: 20m
        alertname: TrineQueueRedeliveries
        exp_alerts:
          - exp_labels: { group: "0", severity: "warning" }
            exp_annotations:
              summary: "More than 10 % of the deliveries of group 0 are repeated"
              description: "Consumers die, are slower than their visibility timeout, or cannot digest a message. A policy with max_deliveries takes it out of their way."
  - name: TrineQueueRedeliveries is quiet next to its threshold
    interval: 15s
    input_series:
      - series: 'trine_queue_redelivered_total{node="node1",group="0"}'
        values: "0+10x80"
      - series: 'trine_queue_delivered_total{node="node1",group="0"}'
        values: "0+101x80"
    alert_rule_test:
      - eval_time: 20m
        alertname: TrineQueueRedeliveries
        exp_alerts: []
  - name: TrineQueueFailing fires
    interval: 15s
    input_series:
      - series: 'trine_per_queue_failed_total{node="node1",group="0",queue="mail"}'
        values: "0+51x80"
      - series: 'trine_per_queue_delivered_total{node="node1",group="0",queue="mail"}'
        values: "0+100x80"
    alert_rule_test:
      - eval_time: 20m
        alertname: TrineQueueFailing
        exp_alerts:
          - exp_labels: { queue: "mail", severity: "warning" }
            exp_annotations:
              summary: "More than half of the deliveries of queue mail fail"
              description: "Its consumers nack them, or are slower than the visibility timeout. `trine queue causes --state retrying` has the reasons."
  - name: TrineQueueFailing lasts while all jobs back off
    interval: 15s
    input_series:
      - series: 'trine_per_queue_failing{node="node1",group="0",queue="mail"}'
        values: "1x80"
      - series: 'trine_per_queue_retrying{node="node1",group="0",queue="mail"}'
        values: "200x80"
      - series: 'trine_per_queue_failing{node="node1",group="0",queue="calm"}'
        values: "0x80"
      - series: 'trine_per_queue_retrying{node="node1",group="0",queue="calm"}'
        values: "3x80"
    alert_rule_test:
      - eval_time: 20m
        alertname: TrineQueueFailing
        exp_alerts:
          - exp_labels: { queue: "mail", severity: "warning" }
            exp_annotations:
              summary: "More than half of the deliveries of queue mail fail"
              description: "Its consumers nack them, or are slower than the visibility timeout. `trine queue causes --state retrying` has the reasons."
  - name: TrineQueueFailing is quiet next to its threshold
    interval: 15s
    input_series:
      - series: 'trine_per_queue_failed_total{node="node1",group="0",queue="mail"}'
        values: "0+49x80"
      - series: 'trine_per_queue_delivered_total{node="node1",group="0",queue="mail"}'
        values: "0+100x80"
    alert_rule_test:
      - eval_time: 20m
        alertname: TrineQueueFailing
        exp_alerts: []
  - name: TrineQueueDead fires
    interval: 15s
    input_series:
      - series: 'trine_queue_dead{node="node1",group="0"}'
        values: "1x80"
    alert_rule_test:
      - eval_time: 20m
        alertname: TrineQueueDead
        exp_alerts:
          - exp_labels: { group: "0", severity: "warning" }
            exp_annotations:
              summary: "Dead messages in group 0"
              description: "Nobody could digest them, or their time was over. `trine queue peek --state dead` shows each with its history; redrive them when the cause is gone, or purge them."
  - name: TrineQueueDead names its queue through a change of leader
    interval: 15s
    input_series:
      - series: 'trine_queue_dead{node="node1",group="0"}'
        values: "1x80"
      - series: 'trine_per_queue_messages{node="node1",group="0",queue="mail",state="dead"}'
        values: "1x76 stale"
      - series: 'trine_per_queue_messages{node="node2",group="0",queue="mail",state="dead"}'
        values: "_x78 1x2"
      - series: 'trine_per_queue_messages{node="node1",group="0",queue="calm",state="dead"}'
        values: "0x80"
    alert_rule_test:
      - eval_time: 20m
        alertname: TrineQueueDead
        exp_alerts:
          - exp_labels: { group: "0", queue: "mail", severity: "warning" }
            exp_annotations:
              summary: "Dead messages in queue mail of group 0"
              description: "Nobody could digest them, or their time was over. `trine queue peek --state dead` shows each with its history; redrive them when the cause is gone, or purge them."
  - name: TrineQueueDead is quiet next to its threshold
    interval: 15s
    input_series:
      - series: 'trine_queue_dead{node="node1",group="0"}'
        values: "0x80"
    alert_rule_test:
      - eval_time: 20m
        alertname: TrineQueueDead
        exp_alerts: []
  - name: TrineQueueNoCredit fires
    interval: 15s
    input_series:
      - series: 'trine_queue_consumers{node="node1"}'
        values: "2x80"
      - series: 'trine_queue_credit{node="node1"}'
        values: "0x80"
      - series: 'trine_queue_ready{node="node1",group="0"}'
        values: "1x80"
    alert_rule_test:
      - eval_time: 20m
        alertname: TrineQueueNoCredit
        exp_alerts:
          - exp_labels: { severity: "warning" }
            exp_annotations:
              summary: "Every consumer is out of credit while messages wait"
              description: "The consumers hold as many deliveries as they have asked for and acknowledge none: they hang, or work on something that takes very long. `trine queue explain --consumer` says what each holds."
  - name: TrineQueueNoCredit is quiet next to its threshold
    interval: 15s
    input_series:
      - series: 'trine_queue_consumers{node="node1"}'
        values: "2x80"
      - series: 'trine_queue_credit{node="node1"}'
        values: "1x80"
      - series: 'trine_queue_ready{node="node1",group="0"}'
        values: "1x80"
    alert_rule_test:
      - eval_time: 20m
        alertname: TrineQueueNoCredit
        exp_alerts: []
  - name: TrineQueueRefuses fires
    interval: 15s
    input_series:
      - series: 'trine_queue_refused_total{node="node1",group="0"}'
        values: "0+2x80"
    alert_rule_test:
      - eval_time: 20m
        alertname: TrineQueueRefuses
        exp_alerts:
          - exp_labels: { group: "0", severity: "warning" }
            exp_annotations:
              summary: "Queues of group 0 are full"
              description: "More than one message in ten seconds gets QueueFull. `trine queue show` says which limit is reached; dead messages count too."
  - name: TrineQueueRefuses is quiet next to its threshold
    interval: 15s
    input_series:
      - series: 'trine_queue_refused_total{node="node1",group="0"}'
        values: "0+1x80"
    alert_rule_test:
      - eval_time: 20m
        alertname: TrineQueueRefuses
        exp_alerts: []
  - name: TrineScheduleMissed fires
    interval: 15s
    input_series:
      - series: 'trine_schedule_missed_total{node="node1",group="0"}'
        values: "0x70 1x10"
    alert_rule_test:
      - eval_time: 20m
        alertname: TrineScheduleMissed
        exp_alerts:
          - exp_labels: { group: "0", severity: "warning" }
            exp_annotations:
              summary: "Schedules of group 0 have missed fire times"
              description: "The group had no leader, or a queue refused messages. `trine schedule ls` says which; `trine schedule run` makes up for one."
  - name: TrineScheduleMissed is quiet next to its threshold
    interval: 15s
    input_series:
      - series: 'trine_schedule_missed_total{node="node1",group="0"}'
        values: "1x80"
    alert_rule_test:
      - eval_time: 20m
        alertname: TrineScheduleMissed
        exp_alerts: []
  - name: TrineScheduleRefused fires
    interval: 15s
    input_series:
      - series: 'trine_schedule_refused_total{node="node1",group="0"}'
        values: "0+1x80"
    alert_rule_test:
      - eval_time: 20m
        alertname: TrineScheduleRefused
        exp_alerts:
          - exp_labels: { group: "0", severity: "warning" }
            exp_annotations:
              summary: "A queue of group 0 refuses the messages of its schedule"
              description: "The queue is full or draining, and the leader keeps trying. `trine schedule ls` has the reason."
  - name: TrineScheduleRefused is quiet next to its threshold
    interval: 15s
    input_series:
      - series: 'trine_schedule_refused_total{node="node1",group="0"}'
        values: "0x72 1x8"
    alert_rule_test:
      - eval_time: 20m
        alertname: TrineScheduleRefused
        exp_alerts: []
  - name: TrineQueueLosesWork fires
    interval: 15s
    input_series:
      - series: 'trine_per_queue_losses{node="node1",group="0",queue="mail",kind="expired"}'
        values: "1x100"
      - series: 'trine_queues_with_losses{node="node1",group="0",kind="expired"}'
        values: "1x100"
    alert_rule_test:
      - eval_time: 20m
        alertname: TrineQueueLosesWork
        exp_alerts:
          - exp_labels: { group: "0", queue: "mail", severity: "warning" }
            exp_annotations:
              summary: "Work was lost in queue mail of group 0"
              description: "Messages have expired, or a schedule has missed runs. `trine doctor` names the queues, and `trine queue explain` has the reason."
  - name: TrineQueueLosesWork is quiet next to its threshold
    interval: 15s
    input_series:
      - series: 'trine_per_queue_losses{node="node1",group="0",queue="mail",kind="dropped"}'
        values: "1x100"
      - series: 'trine_queues_with_losses{node="node1",group="0",kind="dropped"}'
        values: "1x100"
      - series: 'trine_per_queue_losses{node="node1",group="0",queue="mail",kind="unrouted"}'
        values: "1x100"
      - series: 'trine_queues_with_losses{node="node1",group="0",kind="unrouted"}'
        values: "1x100"
    alert_rule_test:
      - eval_time: 20m
        alertname: TrineQueueLosesWork
        exp_alerts: []
  - name: TrineQueueKeepsRefusing fires
    interval: 15s
    input_series:
      - series: 'trine_per_queue_losses{node="node1",group="0",queue="mail",kind="refused"}'
        values: "1x100"
      - series: 'trine_queues_with_losses{node="node1",group="0",kind="refused"}'
        values: "1x100"
    alert_rule_test:
      - eval_time: 20m
        alertname: TrineQueueKeepsRefusing
        exp_alerts:
          - exp_labels: { group: "0", queue: "mail", severity: "warning" }
            exp_annotations:
              summary: "Sends are refused again and again by queue mail of group 0"
              description: "It is full or draining, or a sender is over its quota. `trine queue explain` has the last reason."
  - name: TrineQueueKeepsRefusing is quiet next to its threshold
    interval: 15s
    input_series:
      - series: 'trine_per_queue_losses{node="node1",group="0",queue="mail",kind="refused"}'
        values: "0x59 1x20"
      - series: 'trine_queues_with_losses{node="node1",group="0",kind="refused"}'
        values: "0x59 1x20"
    alert_rule_test:
      - eval_time: 20m
        alertname: TrineQueueKeepsRefusing
        exp_alerts: []
  - name: TrineTransferBlocked fires
    interval: 15s
    input_series:
      - series: 'trine_per_queue_losses{node="node1",group="0",queue="mail",kind="transfer_blocked"}'
        values: "1x100"
      - series: 'trine_queues_with_losses{node="node1",group="0",kind="transfer_blocked"}'
        values: "1x100"
    alert_rule_test:
      - eval_time: 20m
        alertname: TrineTransferBlocked
        exp_alerts:
          - exp_labels: { group: "0", queue: "mail", severity: "warning" }
            exp_annotations:
              summary: "Messages for another queue are stuck in queue mail of group 0"
              description: "A subscribed queue, a dead-letter queue or the target of a move does not take them. `trine queue explain` says which and why."
  - name: TrineTransferBlocked is quiet next to its threshold
    interval: 15s
    input_series:
      - series: 'trine_per_queue_losses{node="node1",group="0",queue="mail",kind="transfer_blocked"}'
        values: "0x63 1x20"
      - series: 'trine_queues_with_losses{node="node1",group="0",kind="transfer_blocked"}'
        values: "0x63 1x20"
    alert_rule_test:
      - eval_time: 20m
        alertname: TrineTransferBlocked
        exp_alerts: []
  - name: TrineTopicAlmostFull fires
    interval: 15s
    input_series:
      - series: 'trine_per_topic_backlog{node="node1",group="0",topic="events"}'
        values: "81x100"
      - series: 'trine_per_topic_backlog_max{node="node1",group="0",topic="events"}'
        values: "100x100"
    alert_rule_test:
      - eval_time: 20m
        alertname: TrineTopicAlmostFull
        exp_alerts:
          - exp_labels: { topic: "events", severity: "warning" }
            exp_annotations:
              summary: "The backlog of topic events is above 80 % of its limit"
              description: "At the limit, publishers get QueueFull, so no queue gets new messages. `trine topic show` says which queue is behind."
  - name: TrineTopicAlmostFull is quiet next to its threshold
    interval: 15s
    input_series:
      - series: 'trine_per_topic_backlog{node="node1",group="0",topic="events"}'
        values: "80x100"
      - series: 'trine_per_topic_backlog_max{node="node1",group="0",topic="events"}'
        values: "100x100"
    alert_rule_test:
      - eval_time: 20m
        alertname: TrineTopicAlmostFull
        exp_alerts: []
  - name: TrineQueueNotConsumed is quiet for a topic, which has no consumers
    interval: 15s
    input_series:
      - series: 'trine_per_queue_messages{node="node1",group="0",queue="events",state="ready"}'
        values: "5x100"
      - series: 'trine_per_queue_delivered_total{node="node1",group="0",queue="events"}'
        values: "0x100"
      - series: 'trine_per_topic_backlog{node="node1",group="0",topic="events"}'
        values: "5x100"
    alert_rule_test:
      - eval_time: 20m
        alertname: TrineQueueNotConsumed
        exp_alerts: []
  - name: TrineLockHeldLong fires
    interval: 15s
    input_series:
      - series: 'trine_lock_oldest_held_seconds{node="node1",group="0"}'
        values: "3601x80"
    alert_rule_test:
      - eval_time: 20m
        alertname: TrineLockHeldLong
        exp_alerts:
          - exp_labels: { group: "0", severity: "warning" }
            exp_annotations:
              summary: "A lock of group 0 is held for more than an hour"
              description: "Its holder renews it and does not give it back. Choose your own threshold where locks are meant to be held for long."
  - name: TrineLockHeldLong is quiet next to its threshold
    interval: 15s
    input_series:
      - series: 'trine_lock_oldest_held_seconds{node="node1",group="0"}'
        values: "3600x80"
    alert_rule_test:
      - eval_time: 20m
        alertname: TrineLockHeldLong
        exp_alerts: []
  - name: TrineLockExpirations fires
    interval: 15s
    input_series:
      - series: 'trine_lock_expired_total{node="node1",group="0"}'
        values: "0+11x80"
      - series: 'trine_lock_granted_total{node="node1",group="0"}'
        values: "0+100x80"
    alert_rule_test:
      - eval_time: 20m
        alertname: TrineLockExpirations
        exp_alerts:
          - exp_labels: { group: "0", severity: "warning" }
            exp_annotations:
              summary: "More than 10 % of the leases of group 0 expire"
              description: "Holders die, or are slower than their lease. They may still write: what the locks protect must refuse their old tokens."
  - name: TrineLockExpirations is quiet next to its threshold
    interval: 15s
    input_series:
      - series: 'trine_lock_expired_total{node="node1",group="0"}'
        values: "0+10x80"
      - series: 'trine_lock_granted_total{node="node1",group="0"}'
        values: "0+101x80"
    alert_rule_test:
      - eval_time: 20m
        alertname: TrineLockExpirations
        exp_alerts: []
  - name: TrineLockContention fires
    interval: 15s
    input_series:
      - series: 'trine_lock_contended_total{node="node1",group="0"}'
        values: "0+96x80"
      - series: 'trine_lock_granted_total{node="node1",group="0"}'
        values: "0+4x80"
    alert_rule_test:
      - eval_time: 20m
        alertname: TrineLockContention
        exp_alerts:
          - exp_labels: { group: "0", severity: "warning" }
            exp_annotations:
              summary: "19 of 20 requests for a lock of group 0 find it held"
              description: "Those that do not wait in line ask again and again. Let them wait for it, hold it for less time, or ask less often."
  - name: TrineLockContention is quiet next to its threshold
    interval: 15s
    input_series:
      - series: 'trine_lock_contended_total{node="node1",group="0"}'
        values: "0+94x80"
      - series: 'trine_lock_granted_total{node="node1",group="0"}'
        values: "0+6x80"
    alert_rule_test:
      - eval_time: 20m
        alertname: TrineLockContention
        exp_alerts: []
  - name: TrineLockWaitersStuck fires
    interval: 15s
    input_series:
      - series: 'trine_lock_oldest_waiter_seconds{node="node1",group="0"}'
        values: "301x80"
    alert_rule_test:
      - eval_time: 20m
        alertname: TrineLockWaitersStuck
        exp_alerts:
          - exp_labels: { group: "0", severity: "warning" }
            exp_annotations:
              summary: "A request of group 0 has waited for a lock for more than five minutes"
              description: "Its holder renews the lock and does not give it back, or those before it do not: `trine lock ls` shows who waits for what, `trine lock explain` behind whom."
  - name: TrineLockWaitersStuck is quiet next to its threshold
    interval: 15s
    input_series:
      - series: 'trine_lock_oldest_waiter_seconds{node="node1",group="0"}'
        values: "300x80"
    alert_rule_test:
      - eval_time: 20m
        alertname: TrineLockWaitersStuck
        exp_alerts: []
  - name: TrineLockWaitersMany fires
    interval: 15s
    input_series:
      - series: 'trine_lock_waiters{node="node1",group="0"}'
        values: "50001x80"
    alert_rule_test:
      - eval_time: 20m
        alertname: TrineLockWaitersMany
        exp_alerts:
          - exp_labels: { group: "0", severity: "warning" }
            exp_annotations:
              summary: "Half of the requests that may wait for a lock in group 0 do"
              description: "At 100,000 in a group, and at 10,000 for one lock, one more is refused with Overloaded."
  - name: TrineLockWaitersMany is quiet next to its threshold
    interval: 15s
    input_series:
      - series: 'trine_lock_waiters{node="node1",group="0"}'
        values: "50000x80"
    alert_rule_test:
      - eval_time: 20m
        alertname: TrineLockWaitersMany
        exp_alerts: []
  - name: TrineLockDeadlocks fires
    interval: 15s
    input_series:
      - series: 'trine_lock_deadlocks_total{node="node1",group="0"}'
        values: "0+1x80"
    alert_rule_test:
      - eval_time: 20m
        alertname: TrineLockDeadlocks
        exp_alerts:
          - exp_labels: { group: "0", severity: "warning" }
            exp_annotations:
              summary: "Clients of group 0 would have waited for each other"
              description: "Refused at once, with the cycle in the error. Take locks in one order, or several in one acquire."
  - name: TrineLockDeadlocks is quiet next to its threshold
    interval: 15s
    input_series:
      - series: 'trine_lock_deadlocks_total{node="node1",group="0"}'
        values: "7x80"
    alert_rule_test:
      - eval_time: 20m
        alertname: TrineLockDeadlocks
        exp_alerts: []
  - name: TrineLockFencesAlmostFull fires
    interval: 15s
    input_series:
      - series: 'trine_lock_fences{node="node1",group="0"}'
        values: "90001x80"
    alert_rule_test:
      - eval_time: 20m
        alertname: TrineLockFencesAlmostFull
        exp_alerts:
          - exp_labels: { group: "0", severity: "warning" }
            exp_annotations:
              summary: "Group 0 keeps tokens for nine tenths of the resources that it may"
              description: "They are never forgotten: at 100,000 a fence for one more is refused with Overloaded. Name fewer resources, or keep tokens in them."
  - name: TrineLockFencesAlmostFull is quiet next to its threshold
    interval: 15s
    input_series:
      - series: 'trine_lock_fences{node="node1",group="0"}'
        values: "90000x80"
    alert_rule_test:
      - eval_time: 20m
        alertname: TrineLockFencesAlmostFull
        exp_alerts: []
  - name: TrineLocksAlmostFull fires
    interval: 15s
    input_series:
      - series: 'trine_locks_held{node="node1",group="0"}'
        values: "900001x80"
    alert_rule_test:
      - eval_time: 20m
        alertname: TrineLocksAlmostFull
        exp_alerts:
          - exp_labels: { group: "0", severity: "warning" }
            exp_annotations:
              summary: "Group 0 holds nine tenths of the locks that it may"
              description: "At a million, requests for one more are refused with Overloaded."
  - name: TrineLocksAlmostFull is quiet next to its threshold
    interval: 15s
    input_series:
      - series: 'trine_locks_held{node="node1",group="0"}'
        values: "900000x80"
    alert_rule_test:
      - eval_time: 20m
        alertname: TrineLocksAlmostFull
        exp_alerts: []
  - name: TrineCacheHitRateLow fires
    interval: 15s
    input_series:
      - series: 'trine_cache_hits_total{node="node1",state="S"}'
        values: "0+790x120"
      - series: 'trine_cache_misses_total{node="node1"}'
        values: "0+210x120"
    alert_rule_test:
      - eval_time: 25m
        alertname: TrineCacheHitRateLow
        exp_alerts:
          - exp_labels: { node: "node1", severity: "warning" }
            exp_annotations:
              summary: "Less than 80 % of the reads on node1 are hits"
              description: "Counted from ten reads a second on. The data is written as often as it is read, is larger than the cache, or is read on a node that never reads it twice."
  - name: TrineCacheHitRateLow is quiet next to its threshold
    interval: 15s
    input_series:
      - series: 'trine_cache_hits_total{node="node1",state="S"}'
        values: "0+810x120"
      - series: 'trine_cache_misses_total{node="node1"}'
        values: "0+190x120"
      - series: 'trine_cache_hits_total{node="node2",state="S"}'
        values: "0+0x120"
      - series: 'trine_cache_misses_total{node="node2"}'
        values: "0+149x120"
    alert_rule_test:
      - eval_time: 25m
        alertname: TrineCacheHitRateLow
        exp_alerts: []
  - name: TrineCacheEvictions fires
    interval: 15s
    input_series:
      - series: 'trine_cache_evictions_total{node="node1",group="0"}'
        values: "0+1501x80"
    alert_rule_test:
      - eval_time: 20m
        alertname: TrineCacheEvictions
        exp_alerts:
          - exp_labels: { node: "node1", severity: "warning" }
            exp_annotations:
              summary: "node1 evicts more than 100 lines a second"
              description: "The lines that are read do not fit into 64 MiB for each group: hits become misses."
  - name: TrineCacheEvictions is quiet next to its threshold
    interval: 15s
    input_series:
      - series: 'trine_cache_evictions_total{node="node1",group="0"}'
        values: "0+1499x80"
    alert_rule_test:
      - eval_time: 20m
        alertname: TrineCacheEvictions
        exp_alerts: []
  - name: TrineCacheMemoryFull fires
    interval: 15s
    input_series:
      - series: 'trine_cache_memory_bytes{node="node1",group="0"}'
        values: "971x80"
      - series: 'trine_cache_memory_max_bytes{node="node1",group="0"}'
        values: "1000x80"
    alert_rule_test:
      - eval_time: 20m
        alertname: TrineCacheMemoryFull
        exp_alerts:
          - exp_labels: { group: "0", severity: "critical" }
            exp_annotations:
              summary: "The main memory of group 0 is more than 97 % full"
              description: "Eviction frees no space, so cache writes are about to be refused. Delete keys, mark values as evictable, or raise --cache-mb."
  - name: TrineCacheMemoryFull is quiet next to its threshold
    interval: 15s
    input_series:
      - series: 'trine_cache_memory_bytes{node="node1",group="0"}'
        values: "999x80"
      - series: 'trine_cache_evictable_bytes{node="node1",group="0"}'
        values: "30x80"
      - series: 'trine_cache_memory_max_bytes{node="node1",group="0"}'
        values: "1000x80"
    alert_rule_test:
      - eval_time: 20m
        alertname: TrineCacheMemoryFull
        exp_alerts: []
  - name: TrineCacheWritesLost fires
    interval: 15s
    input_series:
      - series: 'trine_cache_writes_lost_total{node="node1",group="0"}'
        values: "0x60 1x20"
    alert_rule_test:
      - eval_time: 20m
        alertname: TrineCacheWritesLost
        exp_alerts:
          - exp_labels: { node: "node1", group: "0", severity: "critical" }
            exp_annotations:
              summary: "node1 has discarded writes to group 0"
              description: "While this node was away for longer than its lease, another wrote the same key: that write counts, and a value that was only here is gone."
  - name: TrineCacheWritesLost is quiet next to its threshold
    interval: 15s
    input_series:
      - series: 'trine_cache_writes_lost_total{node="node1",group="0"}'
        values: "1x80"
    alert_rule_test:
      - eval_time: 20m
        alertname: TrineCacheWritesLost
        exp_alerts: []
  - name: TrineCacheIncoherent fires
    interval: 15s
    input_series:
      - series: 'trine_cache_coherence_violations_total{node="node1",group="0"}'
        values: "0x60 1x20"
    alert_rule_test:
      - eval_time: 20m
        alertname: TrineCacheIncoherent
        exp_alerts:
          - exp_labels: { node: "node1", group: "0", severity: "critical" }
            exp_annotations:
              summary: "node1 has served a stale value of group 0"
              description: "The auditor found a copy that was served and was not what its home had. That is a bug of Trine: please report it with the node's log and `trine cache explain` of the keys in question."
  - name: TrineCacheIncoherent is quiet next to its threshold
    interval: 15s
    input_series:
      - series: 'trine_cache_coherence_violations_total{node="node1",group="0"}'
        values: "1x80"
    alert_rule_test:
      - eval_time: 20m
        alertname: TrineCacheIncoherent
        exp_alerts: []
  - name: TrineCacheDirtyOld fires
    interval: 15s
    input_series:
      - series: 'trine_cache_oldest_dirty_seconds{node="node1",group="0"}'
        values: "6x80"
    alert_rule_test:
      - eval_time: 20m
        alertname: TrineCacheDirtyOld
        exp_alerts:
          - exp_labels: { node: "node1", group: "0", severity: "warning" }
            exp_annotations:
              summary: "node1 cannot write back to group 0"
              description: "A value is missing from main memory for more than 5 seconds; half a second is normal. While the node is away nobody can read it."
  - name: TrineCacheDirtyOld is quiet next to its threshold
    interval: 15s
    input_series:
      - series: 'trine_cache_oldest_dirty_seconds{node="node1",group="0"}'
        values: "5x80"
    alert_rule_test:
      - eval_time: 20m
        alertname: TrineCacheDirtyOld
        exp_alerts: []
  - name: TrineRedisUnreachable fires
    interval: 15s
    # The leader changes, and one scrape finds none.
    input_series:
      - series: 'trine_cache_redis_unreachable{node="node1",group="0"}'
        values: "0 1 1 0 0 0"
      - series: 'trine_cache_redis_unreachable{node="node2",group="0"}'
        values: "0 0 0 0 1 1"
    alert_rule_test:
      - eval_time: 75s
        alertname: TrineRedisUnreachable
        exp_alerts:
          - exp_labels: { group: "0", severity: "critical" }
            exp_annotations:
              summary: "The leader of group 0 cannot use Redis"
              description: "The cache keys in Redis are unavailable. Nodes stay ready, and queues and locks work. `trine doctor` gives the reason."
  - name: TrineRedisUnreachable is quiet next to its threshold
    interval: 15s
    input_series:
      - series: 'trine_cache_redis_unreachable{node="node1",group="0"}'
        values: "0 1 1 0 0 0"
    alert_rule_test:
      - eval_time: 60s
        alertname: TrineRedisUnreachable
        exp_alerts: []
      - eval_time: 75s
        alertname: TrineRedisUnreachable
        exp_alerts: []
  - name: TrineBusLeaseLost fires
    interval: 15s
    input_series:
      - series: 'trine_bus_lease{node="node1",group="0"}'
        values: "0x80"
    alert_rule_test:
      - eval_time: 20m
        alertname: TrineBusLeaseLost
        exp_alerts:
          - exp_labels: { node: "node1", group: "0", severity: "warning" }
            exp_annotations:
              summary: "node1 has no lease on the bus of group 0"
              description: "It refuses all reads and writes of the group's keys until it reaches the group's leader again."
  - name: TrineBusLeaseLost is quiet next to its threshold
    interval: 15s
    input_series:
      - series: 'trine_bus_lease{node="node1",group="0"}'
        values: "1x79 0x1"
    alert_rule_test:
      - eval_time: 20m
        alertname: TrineBusLeaseLost
        exp_alerts: []
  - name: TrineBusLeaseMarginSmall fires
    interval: 15s
    input_series:
      - series: 'trine_bus_lease_margin_seconds_bucket{node="node1",group="0",le="0.1"}'
        values: "0+2x100"
      - series: 'trine_bus_lease_margin_seconds_bucket{node="node1",group="0",le="0.7"}'
        values: "0+100x100"
      - series: 'trine_bus_lease_margin_seconds_bucket{node="node1",group="0",le="+Inf"}'
        values: "0+100x100"
    alert_rule_test:
      - eval_time: 20m
        alertname: TrineBusLeaseMarginSmall
        exp_alerts:
          - exp_labels: { node: "node1", severity: "warning" }
            exp_annotations:
              summary: "The bus leases of node1 are renewed in the last moment"
              description: "Less than 100 ms of the lease were left in one renewal of a hundred. The next step is that hits stop: the network or one of the nodes is too slow."
  - name: TrineBusLeaseMarginSmall is quiet next to its threshold
    interval: 15s
    input_series:
      - series: 'trine_bus_lease_margin_seconds_bucket{node="node1",group="0",le="0.1"}'
        values: "0+0x100"
      - series: 'trine_bus_lease_margin_seconds_bucket{node="node1",group="0",le="0.7"}'
        values: "0+100x100"
      - series: 'trine_bus_lease_margin_seconds_bucket{node="node1",group="0",le="+Inf"}'
        values: "0+100x100"
    alert_rule_test:
      - eval_time: 20m
        alertname: TrineBusLeaseMarginSmall
        exp_alerts: []
  - name: TrineBusLeaseLapses fires
    interval: 15s
    input_series:
      - series: 'trine_bus_lease_lapses_total{node="node1",group="0"}'
        values: "0x60 11x20"
    alert_rule_test:
      - eval_time: 20m
        alertname: TrineBusLeaseLapses
        exp_alerts:
          - exp_labels: { node: "node1", severity: "warning" }
            exp_annotations:
              summary: "Bus leases of node1 expire again and again"
              description: "More than ten in 10 minutes, over all groups. With each, the node loses all its lines of the group, and reads miss."
  - name: TrineBusLeaseLapses is quiet next to its threshold
    interval: 15s
    input_series:
      - series: 'trine_bus_lease_lapses_total{node="node1",group="0"}'
        values: "0x60 8x20"
    alert_rule_test:
      - eval_time: 20m
        alertname: TrineBusLeaseLapses
        exp_alerts: []
  - name: TrineSnoopSlow fires
    interval: 15s
    input_series:
      - series: 'trine_bus_snoop_seconds_bucket{node="node1",group="0",le="0.15"}'
        values: "0+95x100"
      - series: 'trine_bus_snoop_seconds_bucket{node="node1",group="0",le="0.3"}'
        values: "0+100x100"
      - series: 'trine_bus_snoop_seconds_bucket{node="node1",group="0",le="+Inf"}'
        values: "0+100x100"
    alert_rule_test:
      - eval_time: 20m
        alertname: TrineSnoopSlow
        exp_alerts:
          - exp_labels: { group: "0", severity: "warning" }
            exp_annotations:
              summary: "Snoops of group 0 take more than 250 ms"
              description: "One in a hundred. A write waits for the slowest of the nodes that have a copy, for one lease at the longest."
  - name: TrineSnoopSlow is quiet next to its threshold
    interval: 15s
    input_series:
      - series: 'trine_bus_snoop_seconds_bucket{node="node1",group="0",le="0.15"}'
        values: "0+99x100"
      - series: 'trine_bus_snoop_seconds_bucket{node="node1",group="0",le="0.3"}'
        values: "0+100x100"
      - series: 'trine_bus_snoop_seconds_bucket{node="node1",group="0",le="+Inf"}'
        values: "0+100x100"
    alert_rule_test:
      - eval_time: 20m
        alertname: TrineSnoopSlow
        exp_alerts: []
