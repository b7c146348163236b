# Alerts that page (critical) and alerts for working hours (warning). Each has a case in alerts_test.yml in which it
# fires, and one next to its threshold in which it does not. The README says what to do first.
groups:
  # A hang is to be reported within 10 s, of which a scrape takes up to 5.
  - name: trine-hangs
    interval: 1s
    rules:
      - alert: TrineDiskHangs
        expr: 'trine_disk_wait_seconds > 3'
        for: 0m
        labels: { severity: critical }
        annotations:
          summary: "The disk of {{ $labels.node }} does not answer: {{ $labels.work }}"
          description: "The node acknowledges nothing while its disk hangs, so the cluster may not survive the loss of another node."
  - name: trine-node
    rules:
      - alert: TrineDamageNotRepaired
        expr: 'sum by (node) (trine_damaged_bodies) > 0'
        for: 5m
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.node }} has damaged data that it cannot repair"
          description: "No replica that answers has an intact copy of a message or a cache value. Start the nodes that are down, and run `trine doctor`."
      - alert: TrineDiskDamagesData
        expr: 'sum by (node) (increase(trine_repaired_bodies_total[1h])) > 0 or max by (node) (max_over_time(trine_rebuilding[1h])) > 0'
        for: 0m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.node }} has found damaged data"
          description: "The node repairs itself from the other replicas, but its disk may be failing. Check it, and replace it if this repeats."
      - alert: TrineNodeDown
        expr: 'up{job="trine"} == 0'
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.node }} does not answer"
          description: "Prometheus cannot reach the node, or the node has ended. One node of three may be away; a second one takes the groups with it."
      - alert: TrineNotReady
        expr: 'trine_ready == 0'
        for: 2m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.node }} is not ready"
          description: "The node runs and cannot serve all it is for. Its /readyz says which group lacks what."
      - alert: TrineRestarting
        expr: 'resets(trine_uptime_seconds[15m]) > 2'
        for: 0m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.node }} starts again and again"
          description: "The process has started more than twice in 15 minutes. Its log says why it ended."
      - alert: TrineCopiesMissing
        expr: 'max by (group) (trine_placement_missing_copies) > 0'
        for: 15m
        labels: { severity: warning }
        annotations:
          summary: "Group {{ $labels.group }} lacks a copy"
          description: "The copy is on a dead node, or has no node. `trine cluster plan` shows whether a repair is planned."
      - alert: TrineZoneCritical
        expr: 'max by (zone) (trine_placement_zone_critical_groups) > 0'
        for: 15m
        labels: { severity: warning }
        annotations:
          summary: "The loss of zone {{ $labels.zone }} would stop a group"
          description: "The other zones do not have a majority of that group. `trine cluster plan` names it."
      - alert: TrineVersionsDiffer
        expr: 'count(count by (version) (trine_build_info)) > 1'
        for: 30m
        labels: { severity: warning }
        annotations:
          summary: "The nodes run different versions"
          description: "An upgrade was begun and not finished. Versions side by side are for its minutes only."
      - alert: TrineDiskFilling
        expr: '1 - trine_disk_free_bytes / trine_disk_size_bytes > 0.8'
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "The disk of {{ $labels.node }} is more than 80 % full"
          description: "When only the reserve is left, messages and cache writes are refused until there is free space again."
      - alert: TrineDiskAlmostFull
        expr: '1 - trine_disk_free_bytes / trine_disk_size_bytes > 0.95'
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "The disk of {{ $labels.node }} is more than 95 % full"
          description: "When only the reserve is left, messages and cache writes are refused until there is free space again."
      - alert: TrineRoomShort
        expr: 'trine_room_short > 0'
        for: 0m
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.node }} is short of space: {{ $labels.resource }}"
          description: "The groups of this node refuse messages, cache writes and declarations. They still take everything that frees space."
      - alert: TrineNearALimit
        expr: 'max by (table, identity) (trine_limit_used_ratio) > 0.8'
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "The table {{ $labels.table }} is more than 80 % full{{ with $labels.identity }} for {{ . }}{{ end }}"
          description: "At the limit, requests that add to it are refused. `trine status` names the group. Remove what is not needed, or raise the quota under `shares` in the access file."
      - alert: TrineLogLinesDropped
        expr: 'increase(trine_log_lines_dropped_total[5m]) > 0'
        for: 0m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.node }} drops log lines"
          description: "Nobody reads its standard error, or not fast enough. The node goes on serving."
      - alert: TrineErasureWaits
        expr: 'trine_erasure_waiting_seconds > 3600'
        for: 0m
        labels: { severity: warning }
        annotations:
          summary: "The files of {{ $labels.node }} still have erased jobs"
          description: "Rewriting its files needs free space, and intact bodies. `trine doctor` says what it lacks."
      - alert: TrineOpenFilesHigh
        expr: 'trine_open_files / trine_open_files_max > 0.8'
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.node }} has most of its files open"
          description: "Connections, and then the log, are refused where no file can be opened."
      - alert: TrineConnectionsRefused
        expr: 'sum by (node, reason) (rate(trine_refused_total{reason=~"too_many_.*|overloaded|unauthenticated|wrong_cluster"}[5m])) > 0.1'
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.node }} refuses: {{ $labels.reason }}"
          description: "More than one connection or request in ten seconds is refused on arrival: a limit is reached, or somebody comes without the right credentials or cluster."
      - alert: TrineRequestsFail
        expr: 'sum by (node) (rate(trine_requests_total{outcome=~"not_done|unknown"}[5m])) / (sum by (node) (rate(trine_requests_total[5m])) > 0) > 0.05'
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "More than 5 % of the requests to {{ $labels.node }} are not done"
          description: "Not what the state refuses, such as a lock that is held, but requests without a leader, a lease or an answer in time."
      - alert: TrinePeerDisconnected
        expr: 'trine_peer_connected == 0'
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.node }} has no connection to {{ $labels.peer }}"
          description: "The peer is down, or the network between the two is. If both are up, look at the network and at the credentials."
      - alert: TrineCertificateEnds
        expr: 'trine_certificate_left_seconds < 2592000'
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.node }} needs a new certificate within 30 days"
          description: "Put the new one in the place of the old one: the node takes it within 10 s, without a restart."
      - alert: TrineCertificateEndsSoon
        expr: 'trine_certificate_left_seconds < 604800'
        for: 5m
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.node }} needs a new certificate within 7 days"
          description: "When the old one has ended, other nodes and clients refuse to connect. Connections that are open stay."
      - alert: TrineSqsCertificateEnds
        # Public certificates are renewed at 30 days, so an earlier alert would fire at each renewal.
        expr: 'trine_sqs_certificate_left_seconds < 1209600'
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "The SQS port of {{ $labels.node }} needs a new certificate within 14 days"
          description: "Its renewal has failed. When the certificate has ended, clients of SQS refuse to connect."
      - alert: TrineBackupOld
        # A node that was away has missed a backup, so the node with the newest one counts.
        expr: 'min(bottomk(1, trine_backup_age_seconds < Inf) > trine_backup_age_limit_seconds)'
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "The last verified backup is overdue"
          description: "The job that runs `trine backup` has stopped or fails. Its output says why."
      - alert: TrineNoBackup
        # A new cluster gets a day for its first backup.
        expr: 'min(trine_backup_age_seconds) == Inf and max(trine_uptime_seconds) > 93600'
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "The cluster has no backup"
          description: "Replicas do not undo a mistake. Run `trine backup --every 6h --keep 14 DIR`, or silence this alert if the data needs no backup."
      - alert: TrineExposed
        expr: 'trine_exposed == 1'
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.node }} can be reached without TLS"
          description: "A port off loopback does not require TLS. Require it, or start the node with --insecure if this is meant."
      - alert: TrineFileUnusable
        expr: 'trine_file_unusable == 1'
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.node }} cannot use a changed file: {{ $labels.file }}"
          description: "The node keeps the one before it, and cannot start again with this one. Its log says why."
      - alert: TrineClocksDiffer
        expr: 'abs(trine_peer_clock_ahead_seconds) > 1'
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.node }} and {{ $labels.peer }} have different times"
          description: "Their wall clocks are more than a second apart. Leases and delays do not mind; messages with a wall-clock time come early or late by as much."
      - alert: TrineClockJumps
        expr: 'changes(trine_clock_pauses_total[15m]) > 2'
        for: 0m
        labels: { severity: warning }
        annotations:
          summary: "The clock of {{ $labels.node }} jumps"
          description: "Its wall clock went forward by itself more than twice in 15 minutes: the machine is paused, or somebody sets the clock. The node drops its cache and its leader lease each time."
  - name: trine-consensus
    rules:
      - alert: TrineNoLeader
        expr: 'max by (group) (trine_raft_leader) == 0'
        for: 15s
        labels: { severity: critical }
        annotations:
          summary: "Group {{ $labels.group }} has no leader"
          description: "Nothing that goes through the group's log is done. A failover takes 3 seconds; this is longer, so a majority of the nodes is away or cannot hear each other."
      - alert: TrineLeaderUnknown
        expr: 'trine_raft_leader_known == 0'
        for: 30s
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.node }} knows no leader of group {{ $labels.group }}"
          description: "The others may have one: then this node is cut off from them."
      - alert: TrineLeaderChanges
        expr: 'max by (group) (increase(trine_raft_leader_changes_total[10m])) > 2.5'
        for: 0m
        labels: { severity: warning }
        annotations:
          summary: "Group {{ $labels.group }} has changed its leader more than twice in 10 minutes"
          description: "A restart costs two: away from the node, and back. More means slow disks, a slow network, or nodes that are starved of CPU time."
      - alert: TrineProposalsOverloaded
        expr: 'sum by (group) (rate(trine_raft_proposals_refused_total{reason="overloaded"}[5m])) > 0'
        for: 2m
        labels: { severity: warning }
        annotations:
          summary: "Group {{ $labels.group }} refuses commands"
          description: "Too many bytes wait for their commit: a majority of the disks, or the network to them, does not keep up."
      - alert: TrineFollowerBehind
        expr: 'max by (group, peer) (trine_raft_peer_lag_entries) > 10000'
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.peer }} is far behind in group {{ $labels.group }}"
          description: "The node is down or slow. Until it has caught up, the group lives on the others alone."
      - alert: TrineCommitSlow
        expr: 'histogram_quantile(0.99, sum by (group, le) (rate(trine_raft_commit_seconds_bucket[5m]))) > 0.25'
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "Commits of group {{ $labels.group }} take more than 250 ms"
          description: "One in a hundred. Compare the syncs of the disks with the round trips between the nodes: it is one of the two."
      - alert: TrineLogSyncSlow
        expr: 'histogram_quantile(0.99, sum by (node, le) (rate(trine_log_fsync_seconds_bucket[5m]))) > 0.5'
        for: 5m
        labels: { severity: critical }
        annotations:
          summary: "The disk of {{ $labels.node }} takes more than 500 ms to sync"
          description: "One sync in a hundred. Everything that is acknowledged waits for it, and a leader that waits much longer steps down."
      - alert: TrinePeerRoundTripSlow
        expr: 'histogram_quantile(0.99, sum by (node, peer, le) (rate(trine_peer_round_trip_seconds_bucket[5m]))) > 0.15'
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "From {{ $labels.node }} to {{ $labels.peer }} and back takes more than 150 ms"
          description: "One heartbeat in a hundred. No disk is part of it: the network is slow, or one of the nodes is short of CPU time."
      - alert: TrinePeerBufferFull
        expr: 'sum by (node) (rate(trine_peer_dropped_total{reason="full"}[5m])) > 1'
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.node }} throws messages between nodes away"
          description: "A buffer is full because a peer, or this node, does not keep up. All is sent again, later."
  # An alert with `or on (group)` names the queue, and the group alone only if no queue with metrics is beyond the
  # threshold. `last_over_time` bridges the seconds in which a group has no leader to report its queues.
  - name: trine-queue
    rules:
      - alert: TrineQueueBacklog
        expr: 'max by (group, queue) (last_over_time(trine_per_queue_messages{state="ready"}[1m])) > 100000 or on (group) max by (group) (trine_queue_ready) > 100000'
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "More than 100,000 messages wait in {{ with $labels.queue }}queue {{ . }} of {{ end }}group {{ $labels.group }}"
          description: "Consumers do not keep up, or are gone. The group takes 10 million."
      - alert: TrineQueueAlmostFull
        expr: 'max by (group) (trine_queue_ready + trine_queue_in_flight + trine_queue_delayed + trine_queue_dead) > 9000000'
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "Group {{ $labels.group }} has space for less than a million messages"
          description: "At 10 million, delayed and dead ones included, all queues of the group refuse messages with QueueFull."
      - alert: TrineQueueOldestMessage
        expr: 'max by (group, queue) (last_over_time(trine_per_queue_oldest_ready_seconds[1m])) > 60 or on (group) max by (group) (trine_queue_oldest_ready_seconds) > 60'
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: "A message of {{ with $labels.queue }}queue {{ . }} of {{ end }}group {{ $labels.group }} waits for more than a minute"
          description: "Its queue has no consumer, or too few. `trine queue explain` tells which it is."
      - alert: TrineQueueNotConsumed
        expr: 'max by (group, queue) (last_over_time(trine_per_queue_messages{state="ready"}[1m])) > 0 and sum by (group, queue) (rate(trine_per_queue_delivered_total[5m])) == 0 unless on (queue) label_replace(trine_per_topic_backlog, "queue", "$1", "topic", "(.*)") or on (group) max by (group) (trine_queue_ready) > 0 and max by (group) (rate(trine_queue_delivered_total[5m])) == 0'
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "Messages wait in {{ with $labels.queue }}queue {{ . }} of {{ end }}group {{ $labels.group }} and nobody takes any"
          description: "No delivery for five minutes: the consumers are gone, or the queue is paused."
      - alert: TrineQueueInFlight
        expr: 'max by (group, queue) (last_over_time(trine_per_queue_messages{state="in_flight"}[1m])) > 50000 or on (group) max by (group) (trine_queue_in_flight) > 50000'
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "More than 50,000 messages of {{ with $labels.queue }}queue {{ . }} of {{ end }}group {{ $labels.group }} are being processed"
          description: "Consumers take messages and do not acknowledge them, or take far more than they can process."
      - alert: TrineQueueBytes
        expr: 'max by (group, queue) (last_over_time(trine_per_queue_bytes[1m])) > 4294967296 or on (group) max by (group) (trine_queue_bytes) > 4294967296'
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "The messages of {{ with $labels.queue }}queue {{ . }} of {{ end }}group {{ $labels.group }} have more than 4 GiB"
          description: "All of it lies on the disk of every replica, and a node that was away for long is sent it in one piece."
      - alert: TrineQueueRedeliveries
        expr: 'max by (group) (rate(trine_queue_redelivered_total[5m])) / (max by (group) (rate(trine_queue_delivered_total[5m])) > 0) > 0.1'
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "More than 10 % of the deliveries of group {{ $labels.group }} are repeated"
          description: "Consumers die, are slower than their visibility timeout, or cannot digest a message. A policy with max_deliveries takes it out of their way."
      - alert: TrineQueueFailing
        expr: 'sum by (queue) (rate(trine_per_queue_failed_total[5m])) / (sum by (queue) (rate(trine_per_queue_delivered_total[5m])) > 0) > 0.5 or max by (queue) (last_over_time(trine_per_queue_failing[1m])) > 0 and max by (queue) (last_over_time(trine_per_queue_retrying[1m])) > 0'
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "More than half of the deliveries of queue {{ $labels.queue }} fail"
          description: "Its consumers nack them, or are slower than the visibility timeout. `trine queue causes --state retrying` has the reasons."
      - alert: TrineQueueDead
        expr: 'max by (group, queue) (last_over_time(trine_per_queue_messages{state="dead"}[1m])) > 0 or on (group) max by (group) (trine_queue_dead) > 0'
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "Dead messages in {{ with $labels.queue }}queue {{ . }} of {{ end }}group {{ $labels.group }}"
          description: "Nobody could digest them, or their time was over. `trine queue peek --state dead` shows each with its history; redrive them when the cause is gone, or purge them."
      - alert: TrineQueueNoCredit
        expr: 'sum(trine_queue_consumers) > 0 and sum(trine_queue_credit) == 0 and sum(max by (group) (trine_queue_ready)) > 0'
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "Every consumer is out of credit while messages wait"
          description: "The consumers hold as many deliveries as they have asked for and acknowledge none: they hang, or work on something that takes very long. `trine queue explain --consumer` says what each holds."
      - alert: TrineQueueRefuses
        expr: 'max by (group) (rate(trine_queue_refused_total[5m])) > 0.1'
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "Queues of group {{ $labels.group }} are full"
          description: "More than one message in ten seconds gets QueueFull. `trine queue show` says which limit is reached; dead messages count too."
      - alert: TrineScheduleMissed
        expr: 'max by (group) (increase(trine_schedule_missed_total[15m])) > 0'
        for: 0m
        labels: { severity: warning }
        annotations:
          summary: "Schedules of group {{ $labels.group }} have missed fire times"
          description: "The group had no leader, or a queue refused messages. `trine schedule ls` says which; `trine schedule run` makes up for one."
      - alert: TrineScheduleRefused
        expr: 'max by (group) (rate(trine_schedule_refused_total[1m])) > 0'
        for: 2m
        labels: { severity: warning }
        annotations:
          summary: "A queue of group {{ $labels.group }} refuses the messages of its schedule"
          description: "The queue is full or draining, and the leader keeps trying. `trine schedule ls` has the reason."
      - alert: TrineQueueLosesWork
        expr: 'max by (group, queue) (last_over_time(trine_per_queue_losses{kind=~"expired|schedule_missed"}[1m])) > 0 or on (group) max by (group) (last_over_time(trine_queues_with_losses{kind=~"expired|schedule_missed"}[1m])) > 0'
        for: 0m
        labels: { severity: warning }
        annotations:
          summary: "Work was lost in {{ with $labels.queue }}queue {{ . }} of {{ end }}group {{ $labels.group }}"
          description: "Messages have expired, or a schedule has missed runs. `trine doctor` names the queues, and `trine queue explain` has the reason."
      - alert: TrineQueueKeepsRefusing
        expr: 'max by (group, queue) (last_over_time(trine_per_queue_losses{kind=~"refused|schedule_refused"}[1m])) > 0 or on (group) max by (group) (last_over_time(trine_queues_with_losses{kind=~"refused|schedule_refused"}[1m])) > 0'
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "Sends are refused again and again by {{ with $labels.queue }}queue {{ . }} of {{ end }}group {{ $labels.group }}"
          description: "It is full or draining, or a sender is over its quota. `trine queue explain` has the last reason."
      - alert: TrineTransferBlocked
        expr: 'max by (group, queue) (last_over_time(trine_per_queue_losses{kind="transfer_blocked"}[1m])) > 0 or on (group) max by (group) (last_over_time(trine_queues_with_losses{kind="transfer_blocked"}[1m])) > 0'
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "Messages for another queue are stuck in {{ with $labels.queue }}queue {{ . }} of {{ end }}group {{ $labels.group }}"
          description: "A subscribed queue, a dead-letter queue or the target of a move does not take them. `trine queue explain` says which and why."
      - alert: TrineTopicAlmostFull
        expr: 'max by (topic) (last_over_time(trine_per_topic_backlog[1m])) / max by (topic) (last_over_time(trine_per_topic_backlog_max[1m])) > 0.8'
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: "The backlog of topic {{ $labels.topic }} is above 80 % of its limit"
          description: "At the limit, publishers get QueueFull, so no queue gets new messages. `trine topic show` says which queue is behind."
  - name: trine-lock
    rules:
      - alert: TrineLockHeldLong
        expr: 'max by (group) (trine_lock_oldest_held_seconds) > 3600'
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "A lock of group {{ $labels.group }} is held for more than an hour"
          description: "Its holder renews it and does not give it back. Choose your own threshold where locks are meant to be held for long."
      - alert: TrineLockExpirations
        expr: 'max by (group) (rate(trine_lock_expired_total[5m])) / (max by (group) (rate(trine_lock_granted_total[5m])) > 0) > 0.1'
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "More than 10 % of the leases of group {{ $labels.group }} expire"
          description: "Holders die, or are slower than their lease. They may still write: what the locks protect must refuse their old tokens."
      - alert: TrineLockContention
        expr: 'max by (group) (rate(trine_lock_contended_total[5m])) / (max by (group) (rate(trine_lock_contended_total[5m])) + max by (group) (rate(trine_lock_granted_total[5m])) > 0) > 0.95'
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "19 of 20 requests for a lock of group {{ $labels.group }} find it held"
          description: "Those that do not wait in line ask again and again. Let them wait for it, hold it for less time, or ask less often."
      - alert: TrineLockWaitersStuck
        expr: 'max by (group) (trine_lock_oldest_waiter_seconds) > 300'
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: "A request of group {{ $labels.group }} has waited for a lock for more than five minutes"
          description: "Its holder renews the lock and does not give it back, or those before it do not: `trine lock ls` shows who waits for what, `trine lock explain` behind whom."
      - alert: TrineLockWaitersMany
        expr: 'max by (group) (trine_lock_waiters) > 50000'
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: "Half of the requests that may wait for a lock in group {{ $labels.group }} do"
          description: "At 100,000 in a group, and at 10,000 for one lock, one more is refused with Overloaded."
      - alert: TrineLockDeadlocks
        expr: 'max by (group) (increase(trine_lock_deadlocks_total[5m])) > 0'
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: "Clients of group {{ $labels.group }} would have waited for each other"
          description: "Refused at once, with the cycle in the error. Take locks in one order, or several in one acquire."
      - alert: TrineLockFencesAlmostFull
        expr: 'max by (group) (trine_lock_fences) > 90000'
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: "Group {{ $labels.group }} keeps tokens for nine tenths of the resources that it may"
          description: "They are never forgotten: at 100,000 a fence for one more is refused with Overloaded. Name fewer resources, or keep tokens in them."
      - alert: TrineLocksAlmostFull
        expr: 'max by (group) (trine_locks_held) > 900000'
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: "Group {{ $labels.group }} holds nine tenths of the locks that it may"
          description: "At a million, requests for one more are refused with Overloaded."
  - name: trine-cache
    rules:
      - alert: TrineCacheHitRateLow
        expr: 'sum by (node) (rate(trine_cache_hits_total[5m])) / (sum by (node) (rate(trine_cache_hits_total[5m])) + sum by (node) (rate(trine_cache_misses_total[5m])) > 10) < 0.8'
        for: 15m
        labels: { severity: warning }
        annotations:
          summary: "Less than 80 % of the reads on {{ $labels.node }} are hits"
          description: "Counted from ten reads a second on. The data is written as often as it is read, is larger than the cache, or is read on a node that never reads it twice."
      - alert: TrineCacheEvictions
        expr: 'sum by (node) (rate(trine_cache_evictions_total[5m])) > 100'
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.node }} evicts more than 100 lines a second"
          description: "The lines that are read do not fit into 64 MiB for each group: hits become misses."
      - alert: TrineCacheMemoryFull
        # A node before 0.3.0 does not say how much is evictable.
        expr: 'max by (group) ((trine_cache_memory_bytes - trine_cache_evictable_bytes or trine_cache_memory_bytes) / trine_cache_memory_max_bytes) > 0.97'
        for: 5m
        labels: { severity: critical }
        annotations:
          summary: "The main memory of group {{ $labels.group }} is more than 97 % full"
          description: "Eviction frees no space, so cache writes are about to be refused. Delete keys, mark values as evictable, or raise --cache-mb."
      - alert: TrineCacheWritesLost
        expr: 'increase(trine_cache_writes_lost_total[10m]) > 0'
        for: 0m
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.node }} has discarded writes to group {{ $labels.group }}"
          description: "While this node was away for longer than its lease, another wrote the same key: that write counts, and a value that was only here is gone."
      - alert: TrineCacheIncoherent
        expr: 'increase(trine_cache_coherence_violations_total[10m]) > 0'
        for: 0m
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.node }} has served a stale value of group {{ $labels.group }}"
          description: "The auditor found a copy that was served and was not what its home had. That is a bug of Trine: please report it with the node's log and `trine cache explain` of the keys in question."
      - alert: TrineCacheDirtyOld
        expr: 'max by (node, group) (trine_cache_oldest_dirty_seconds) > 5'
        for: 30s
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.node }} cannot write back to group {{ $labels.group }}"
          description: "A value is missing from main memory for more than 5 seconds; half a second is normal. While the node is away nobody can read it."
      - alert: TrineRedisUnreachable
        # Only a leader reports it, so the window bridges a change of leader.
        expr: 'max by (group) (max_over_time(trine_cache_redis_unreachable[30s])) == 1'
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "The leader of group {{ $labels.group }} cannot use Redis"
          description: "The cache keys in Redis are unavailable. Nodes stay ready, and queues and locks work. `trine doctor` gives the reason."
      - alert: TrineBusLeaseLost
        expr: 'trine_bus_lease == 0'
        for: 30s
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.node }} has no lease on the bus of group {{ $labels.group }}"
          description: "It refuses all reads and writes of the group's keys until it reaches the group's leader again."
      - alert: TrineBusLeaseMarginSmall
        expr: 'histogram_quantile(0.01, sum by (node, le) (rate(trine_bus_lease_margin_seconds_bucket[5m]))) < 0.1'
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "The bus leases of {{ $labels.node }} are renewed in the last moment"
          description: "Less than 100 ms of the lease were left in one renewal of a hundred. The next step is that hits stop: the network or one of the nodes is too slow."
      - alert: TrineBusLeaseLapses
        expr: 'sum by (node) (increase(trine_bus_lease_lapses_total[10m])) > 10'
        for: 0m
        labels: { severity: warning }
        annotations:
          summary: "Bus leases of {{ $labels.node }} expire again and again"
          description: "More than ten in 10 minutes, over all groups. With each, the node loses all its lines of the group, and reads miss."
      - alert: TrineSnoopSlow
        expr: 'histogram_quantile(0.99, sum by (group, le) (rate(trine_bus_snoop_seconds_bucket[5m]))) > 0.25'
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "Snoops of group {{ $labels.group }} take more than 250 ms"
          description: "One in a hundred. A write waits for the slowest of the nodes that have a copy, for one lease at the longest."
