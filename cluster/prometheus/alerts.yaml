# Alert rules for Prometheus (rule_files). AftDown expects jobs whose names begin with "aft".
groups:
  - name: aft
    rules:
      - alert: AftDown
        expr: up{job=~"aft.*"} == 0
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} does not answer Prometheus."
          runbook: Run aft health on the machine, and read the end of the log. A sidecar that still reads the commit log does not answer yet.
      - alert: AftStoreUnreachable
        expr: aft_store_reachable == 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} cannot reach its store."
          runbook: aft health prints the error of the store. Repair the store or the network; the sidecar needs no restart.
      - alert: AftStoreDataLost
        expr: aft_store_data_lost == 1
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} has found that data is missing in Anna."
          runbook: >-
            The event anna.data_lost in the sidecar's log says what is missing. If a storage node has just joined or left, the data may only
            have been moving. The sidecar refuses reads and commits unless it has accepted the loss. See "When a storage node loses its data" in docs/stores/anna.md. The alert lasts until this sidecar restarts.
      - alert: AftStorePausesLong
        expr: aft_store_pause_seconds > 0.25
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "A storage thread of Anna keeps pausing for {{ $value | humanizeDuration }}, as {{ $labels.instance }} sees it."
          runbook: >-
            Anna's pause for statistics grows with each access, and Cloudburst's client gives up a direct response after one second.
            Restart the storage nodes one at a time, with aft anna-fill after each, or restore a backup into a new Anna. With only one
            replica, a restart loses data. See "Anna's pauses grow" in docs/stores/anna.md.
      - alert: AftStoreErrors
        expr: sum by (instance, kind) (rate(aft_store_errors_total{kind!~"conflict|stale"}[5m])) > 0.1
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "Requests of {{ $labels.instance }} to the store fail ({{ $labels.kind }})."
          runbook: The sidecar's log has the error of the store, and docs/stores.md says what follows from it.
      - alert: AftStoreTaskFails
        expr: increase(aft_store_task_failures_total[10m]) > 0
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "Background work of {{ $labels.instance }} on the store keeps failing ({{ $labels.task }})."
          runbook: The event task.failed in the sidecar's log has the error of the store. Garbage stays until the cause is gone.
      - alert: AftClockOff
        expr: aft_clock_off_seconds != 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} refuses commits, because its clock differs from at least half of the clocks."
          runbook: >-
            Check the time synchronization of this machine, and of the peer or store that /readyz names, because either clock may be wrong.
            On Anna, the node that is ahead stops in a tie, even if the slow clock is the wrong one; a third sidecar breaks the tie.
            The sidecar commits again when the clocks agree.
      - alert: AftPeersSilent
        expr: aft_members_live < aft_members
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} does not hear all other nodes, so garbage stays longer."
          runbook: Compare members and heard in aft health --status. Open the ports between the nodes, or remove a node that is gone from --peer.
      - alert: AftCommitsSlow
        expr: histogram_quantile(0.99, sum by (instance, le) (rate(aft_request_seconds_bucket{kind="commit"}[5m]))) > 1
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "More than 1 % of the commits on {{ $labels.instance }} take over a second."
          runbook: Check the latency of the store or the disk. If aft_store_operations is low, check whether the sidecar gets enough CPU time.
      - alert: AftRequestsLate
        expr: sum by (instance) (rate(aft_requests_late_total[5m])) > 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} does not answer all requests in time."
          runbook: The sidecar is overloaded, or its machine is. Give it more CPU time, or spread the functions over more nodes.
      - alert: AftTransactionOld
        expr: aft_oldest_transaction_seconds > 300
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "A transaction on {{ $labels.instance }} has run for over 5 minutes, and all garbage waits for it."
          runbook: Find the function that keeps its transaction open, or lower --txn-lifetime.
      - alert: AftVersionsGone
        expr: increase(aft_versions_gone_total[15m]) > 5
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "Transactions on {{ $labels.instance }} are aborted, because versions were deleted too early."
          runbook: Check that all nodes know each other and that their clocks are right, see docs/operations.md#garbage.
      - alert: AftQueueBacklogOld
        expr: max by (job, topic, group) (aft_queue_oldest_message_seconds) > 600
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "A message of the topic {{ $labels.topic }} has waited over 10 minutes for the group {{ $labels.group }}."
          runbook: Check that the group's consumers run and keep up. aft queue show prints the first message and its deliveries, see docs/operations.md#the-queue.
      - alert: AftQueueDeadLetters
        expr: max by (job, topic, group) (aft_queue_dead_letters) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The group {{ $labels.group }} has given up messages of the topic {{ $labels.topic }}."
          runbook: Read them with aft queue show --dead-letters, repair the consumer, and send them again with aft queue redrive.
      - alert: AftQueueWithoutGroup
        expr: max by (job, topic) (aft_queue_ungrouped_messages) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The topic {{ $labels.topic }} has messages and no group."
          runbook: Look for a typing error in the topic's name, or start its consumer. The store keeps the messages until a group handles them.
      - alert: AftCallsStuck
        expr: >-
          aft_cloudburst_oldest_call_seconds > 300 and on (instance, dag, kind)
          sum by (instance, dag, kind) (increase(aft_cloudburst_calls_total[5m])) == 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has unfinished calls of {{ $labels.dag }}, and none has ended for ten minutes."
          runbook: Run python -m aft_cloudburst calls SCHEDULER. It shows what the oldest calls wait for, and the state of each executor.
      - alert: AftFilesExhausted
        expr: process_open_fds / process_max_fds > 0.8 and on (instance) aft_build_info
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} uses over 80 % of its file descriptors."
          runbook: Look for clients that leak connections (aft_callers, aft_connections), or raise the hard limit of open files.
      - alert: AftPanicked
        expr: aft_panics_total > 0
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has caught a panic, which is a fault of the program."
          runbook: Report the panic from the log. A restart ends this alert, and loses no acknowledged commit.
