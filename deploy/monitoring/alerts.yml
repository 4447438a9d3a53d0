# Prometheus rules for ringbolt, for scrape intervals of up to one minute.
# Each `runbook` is a section of the manual. Test changes with `promtool test rules alerts.test.yml`.
groups:
  - name: ringbolt
    rules:
      # Relative to publishes or deliveries, whichever are more. Exclude the reasons that you intend.
      - record: instance:ringbolt_messages_dropped:ratio_rate5m
        expr: |
          sum by (job, instance) (rate(ringbolt_messages_dropped_total[5m])) / (
            sum by (job, instance) (rate(ringbolt_messages_out_total[5m]))
              > sum by (job, instance) (rate(ringbolt_messages_in_total[5m]))
            or sum by (job, instance) (rate(ringbolt_messages_in_total[5m]))
          )

      - record: instance:ringbolt_memory:ratio
        expr: |
          sum by (job, instance) (ringbolt_memory_bytes)
          / sum by (job, instance) (ringbolt_memory_limit_bytes)

      - record: instance_lane:ringbolt_delivery_latency_seconds:p95_rate2m
        expr: |
          histogram_quantile(0.95, sum by (job, instance, lane, le) (
            rate(ringbolt_delivery_latency_seconds_bucket{lane!~"low|background"}[2m])
          ))

      - record: instance_lane:ringbolt_delivery_latency_seconds:p99_rate2m
        expr: |
          histogram_quantile(0.99, sum by (job, instance, lane, le) (
            rate(ringbolt_delivery_latency_seconds_bucket{lane!~"low|background"}[2m])
          ))

      - alert: RingboltDown
        expr: up == 0 and on (job, instance) last_over_time(ringbolt_build_info[1d])
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} cannot be scraped"
          runbook: docs/operating/troubleshooting.md#the-server-does-not-start

      - alert: RingboltShardStuck
        expr: sum without (state) (rate(ringbolt_loop_seconds_total[2m])) == 0
        for: 30s
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} has a shard that makes no progress"
          runbook: docs/operating/troubleshooting.md#a-shard-stalls

      # The worse of two limits that has been exceeded for 30 s. A `for` would start again with each change
      # of severity, and never end while the latency is near the higher limit.
      - alert: RingboltLatency
        expr: |
          label_replace(
            min_over_time(instance_lane:ringbolt_delivery_latency_seconds:p99_rate2m[35s]) > 0.005
              and instance_lane:ringbolt_delivery_latency_seconds:p99_rate2m offset 30s > 0.005,
            "severity", "critical", "", ""
          ) or ignoring (severity) label_replace(
            min_over_time(instance_lane:ringbolt_delivery_latency_seconds:p95_rate2m[35s]) > 0.001
              and instance_lane:ringbolt_delivery_latency_seconds:p95_rate2m offset 30s > 0.001,
            "severity", "warning", "", ""
          )
        annotations:
          summary: >-
            {{ $labels.instance }} has a {{ if eq $labels.severity "critical" }}p99{{ else }}p95{{ end }}
            latency of {{ $value | humanizeDuration }} in lane {{ $labels.lane }}
          runbook: docs/operating/troubleshooting.md#latency-is-high

      - alert: RingboltShardBusy
        expr: rate(ringbolt_loop_seconds_total{state="busy"}[5m]) > 0.85
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has a shard that is over 85% busy"
          runbook: docs/operating/troubleshooting.md#a-shard-is-overloaded

      - alert: RingboltCpuContention
        expr: rate(ringbolt_run_queue_seconds_total[5m]) > 0.1
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has a shard that waits for a CPU over 10% of the time"
          runbook: docs/operating/troubleshooting.md#a-shard-stalls

      - alert: RingboltStalls
        expr: increase(ringbolt_stall_seconds_total[5m]) > 1
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} stalled for over 1 s in 5 minutes ({{ $labels.cause }})"
          runbook: docs/operating/troubleshooting.md#a-shard-stalls

      # The highest of three limits that has been exceeded for 2 minutes.
      - alert: RingboltDrops
        expr: |
          min_over_time(instance:ringbolt_messages_dropped:ratio_rate5m[2m5s]) > 0.001
            and instance:ringbolt_messages_dropped:ratio_rate5m offset 2m > 0.001
        labels:
          severity: "{{ if gt $value 0.05 }}critical{{ else if gt $value 0.01 }}warning{{ else }}info{{ end }}"
        annotations:
          summary: "{{ $labels.instance }} drops {{ $value | humanizePercentage }} of its messages"
          runbook: docs/operating/troubleshooting.md#messages-are-missing

      - alert: RingboltSlowConsumer
        expr: |
          sum by (job, instance) (increase(ringbolt_connections_closed_total{reason="slow_consumer"}[5m])) > 0
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} disconnected a slow consumer"
          runbook: docs/operating/troubleshooting.md#finding-a-slow-consumer

      - alert: RingboltPublishersPaused
        expr: sum by (job, instance) (ringbolt_publishers_paused) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} keeps pausing publishers"
          runbook: docs/operating/troubleshooting.md#finding-a-slow-consumer

      # The series of a durable group move with its leader. Tasks have their own alerts.
      - alert: RingboltQueueBacklog
        expr: |
          sum by (job, instance) (ringbolt_work_messages) > 10000
          or max without (instance) (
            sum without (state) (last_over_time(ringbolt_queue_jobs{storage="durable",queue!~"task-.*"}[1m]))
          ) > 10000
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: >-
            {{ if $labels.queue }}Queue {{ $labels.queue | printf "%q" }} of account {{ $labels.account }}
            holds over 10,000 messages{{ else }}{{ $labels.instance }} holds over 10,000 messages in ack
            groups{{ end }}
          runbook: docs/operating/troubleshooting.md#jobs-fail-or-pile-up

      - alert: RingboltQueueMemory
        expr: max by (job, instance) (ringbolt_work_bytes / ringbolt_work_bytes_max) > 0.7
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "In-memory ack groups on {{ $labels.instance }} will soon refuse jobs"
          runbook: docs/operating/troubleshooting.md#jobs-fail-or-pile-up

      # The server decides what is stuck, so a queue that is busy with long jobs has no such series.
      - alert: RingboltQueueStuck
        expr: ringbolt_queue_stuck_seconds > 120
        labels: {severity: warning}
        annotations:
          summary: >-
            Queue {{ $labels.queue | printf "%q" }} of account {{ $labels.account }} on {{ $labels.instance }}
            is stuck: {{ $labels.cause | reReplaceAll "_" " " }}
          runbook: docs/operating/troubleshooting.md#a-queue-is-stuck

      # A job that waits for its key, a limit, a pause or a time is not startable.
      - alert: RingboltTasksWaiting
        expr: ringbolt_task_oldest_startable_seconds > 300 unless ringbolt_task_workers == 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: >-
            Tasks of {{ $labels.capability }} in account {{ $labels.account }} wait over 5 minutes for a slot
          runbook: docs/operating/troubleshooting.md#a-task-does-not-run

      - alert: RingboltTasksNoWorker
        expr: ringbolt_tasks_waiting{cause="no_worker"} > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: >-
            Tasks of {{ $labels.capability }} in account {{ $labels.account }} have no worker
          runbook: docs/operating/troubleshooting.md#a-task-does-not-run

      # One long pause is expected waiting, and counts as 0.
      - alert: RingboltTaskHandedBack
        expr: ringbolt_task_handed_back_seconds > 300
        labels: {severity: warning}
        annotations:
          summary: >-
            Handlers of {{ $labels.capability }} in account {{ $labels.account }} keep pausing or declining
            the same task
          runbook: docs/operating/troubleshooting.md#a-task-does-not-run

      - alert: RingboltTaskHung
        expr: ringbolt_task_oldest_running_seconds > 1800
        labels: {severity: warning}
        annotations:
          summary: >-
            A handler of {{ $labels.capability }} in account {{ $labels.account }} has run for over 30 minutes
          runbook: docs/operating/troubleshooting.md#a-handler-hangs

      - alert: RingboltSchedulesStopped
        expr: ringbolt_task_schedules_stopped > 0
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: >-
            Schedules of {{ $labels.capability }} in account {{ $labels.account }} have stopped
          runbook: docs/operating/troubleshooting.md#a-schedule-has-stopped

      # increase() would miss the failures of a new capability before its first scrape.
      - alert: RingboltTasksFailing
        expr: >-
          (
            ringbolt_tasks_failed_total unless ringbolt_tasks_failed_total offset 10m
              and on (job, instance) ringbolt_build_info offset 10m
            or increase(ringbolt_tasks_failed_total[10m])
          ) >= 5 > 0.1 * increase(ringbolt_tasks_completed_total[10m])
        labels: {severity: warning}
        annotations:
          summary: "Tasks of {{ $labels.capability }} in account {{ $labels.account }} are failing"
          runbook: docs/operating/troubleshooting.md#jobs-fail-or-pile-up

      - alert: RingboltDeadLetters
        expr: |
          sum by (job, instance) (increase(ringbolt_dead_letters_total[5m])) > 0
          or sum by (job, instance) (increase(ringbolt_stream_dead_letters_total[5m])) > 0
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has new dead letters"
          runbook: docs/operating/troubleshooting.md#jobs-fail-or-pile-up

      - alert: RingboltMqttQueueNearlyFull
        expr: ringbolt_mqtt_queues_ratio > 0.6
        labels: {severity: warning}
        annotations:
          summary: >-
            The MQTT queues of account {{ $labels.account }} will soon refuse publishers. The longest is
            {{ $labels.queue }}, of client {{ $labels.client | printf "%q" }}
          runbook: docs/guides/mqtt.md#a-full-queue

      - alert: RingboltDeadLettersNearlyFull
        expr: sum by (job, instance) (ringbolt_stream_dead_letters_full) > 0
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} leads a stream DEAD_LETTERS that is over 80% full"
          runbook: docs/operating/troubleshooting.md#jobs-fail-or-pile-up

      - alert: RingboltDeadLettersRefused
        expr: sum by (job, instance) (increase(ringbolt_stream_dead_letters_refused_total[15m])) > 0
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} has failed jobs that DEAD_LETTERS does not take"
          runbook: docs/operating/troubleshooting.md#jobs-fail-or-pile-up

      - alert: RingboltReceiveBuffersLow
        expr: 1 - ringbolt_receive_buffers_free / ringbolt_receive_buffers > 0.9
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has a shard that uses over 90% of its receive buffers"
          runbook: docs/operating/troubleshooting.md#latency-is-high

      - alert: RingboltMemoryHigh
        expr: instance:ringbolt_memory:ratio > 0.7
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} uses over 70% of its memory limit"
          runbook: docs/operating/troubleshooting.md#memory-use-grows

      - alert: RingboltMemoryGrowing
        expr: predict_linear(instance:ringbolt_memory:ratio[1h], 4 * 3600) > 1
        for: 30m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} will reach its memory limit within 4 hours"
          runbook: docs/operating/troubleshooting.md#memory-use-grows

      - alert: RingboltMemoryPressure
        expr: sum by (job, instance) (ringbolt_emergency_level) > 0
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} sheds messages for lack of memory"
          runbook: docs/operating/troubleshooting.md#memory-use-grows

      - alert: RingboltConnectionsHigh
        expr: |
          sum by (job, instance) (ringbolt_connections)
          / sum by (job, instance) (ringbolt_connections_limit) > 0.9
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} uses over 90% of its connection limit"
          runbook: docs/operating/troubleshooting.md#clients-cannot-connect-or-are-disconnected

      - alert: RingboltConnectionsRefused
        expr: sum by (job, instance) (increase(ringbolt_connections_refused_total[5m])) > 0
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} refuses connections"
          runbook: docs/operating/troubleshooting.md#clients-cannot-connect-or-are-disconnected

      - alert: RingboltConnectionsLimited
        expr: sum by (job, instance) (increase(ringbolt_limited_total[5m])) > 0
        labels: {severity: info}
        annotations:
          summary: "{{ $labels.instance }} rejects connections by rate or address"
          runbook: docs/operating/troubleshooting.md#clients-cannot-connect-or-are-disconnected

      # A fast consumer is often 1000 messages behind, but not a minute. The series move with the leader, and
      # may be missing for a scrape meanwhile.
      - alert: RingboltConsumerBehind
        expr: |
          max without (instance) (
            last_over_time(ringbolt_consumer_pending_messages[1m]) > 1000
              and last_over_time(ringbolt_consumer_oldest_unacknowledged_seconds[1m]) > 60
              unless last_over_time(ringbolt_consumer_paused[1m]) == 1
          )
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: >-
            Consumer {{ $labels.consumer | printf "%q" }} of stream {{ $labels.stream | printf "%q" }} in
            account {{ $labels.account }} is {{ $value | printf "%.0f" }} messages behind
          runbook: docs/operating/troubleshooting.md#a-consumer-is-behind

      - alert: RingboltPublishesSlow
        expr: |
          histogram_quantile(0.9, sum by (job, instance, replicated, le) (
            rate(ringbolt_stream_publish_seconds_bucket[2m])
          )) > 0.1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: >-
            {{ $labels.instance }} takes over 100 ms to acknowledge 10% of the publishes to its
            {{ if eq $labels.replicated "false" }}un{{ end }}replicated streams
          runbook: docs/operating/troubleshooting.md#publishes-are-slow

      - alert: RingboltStoreNearlyFull
        expr: sum without (shard) (ringbolt_stream_bytes) / ringbolt_store_limit_bytes > 0.8
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: >-
            {{ $labels.instance }} uses {{ $value | humanizePercentage }} of its limit for
            {{ $labels.reason }} streams
          runbook: docs/operating/troubleshooting.md#a-store-or-a-stream-fills-up

      # A stream that removes old messages is meant to be at its limit. DEAD_LETTERS has its own alert.
      - alert: RingboltStreamNearlyFull
        expr: |
          max without (instance) (
            ringbolt_stream_stored_bytes{stream!="DEAD_LETTERS"}
              / ignoring (discard) ringbolt_stream_limit_bytes{discard="new"} > 0.8
            or ringbolt_stream_stored_messages{stream!="DEAD_LETTERS"}
              / ignoring (discard) ringbolt_stream_limit_messages{discard="new"} > 0.8
          )
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: >-
            Stream {{ $labels.stream | printf "%q" }} in account {{ $labels.account }} is at
            {{ $value | humanizePercentage }} of a limit, at which it refuses messages
          runbook: docs/operating/troubleshooting.md#a-store-or-a-stream-fills-up

      - alert: RingboltDiskFull
        expr: sum by (job, instance) (ringbolt_stream_volumes_full) > 0
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} has a full disk"
          runbook: docs/operating/storage.md#a-full-disk

      - alert: RingboltDiskFailed
        expr: sum by (job, instance) (ringbolt_stream_volumes_failed) > 0
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} has a failed stream volume"
          runbook: docs/operating/storage.md#disk-failures

      - alert: RingboltMessagesLost
        expr: sum by (job, instance) (ringbolt_stream_messages_lost) > 0
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} has damaged stream messages"
          runbook: docs/operating/storage.md#check-and-repair

      - alert: RingboltStreamRefusals
        expr: sum by (job, instance) (increase(ringbolt_stream_refusals_total[5m])) > 0
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} refuses stream messages or requests"
          runbook: docs/operating/troubleshooting.md#streams-are-slow-or-refuse-messages

      - alert: RingboltMetadataUnavailable
        expr: ringbolt_cluster_metadata_current == 0 and ringbolt_cluster_nodes > 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} has no current cluster metadata"
          runbook: docs/operating/cluster.md#recover-from-a-lost-majority

      - alert: RingboltNoLeader
        expr: sum by (job, instance) (ringbolt_cluster_leaderless) > 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} has stream replicas without a leader"
          runbook: docs/operating/cluster.md#recover-from-a-lost-majority

      - alert: RingboltNodeDown
        expr: sum by (job, instance) (ringbolt_cluster_nodes_down) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} considers another node down"
          runbook: docs/operating/troubleshooting.md#the-cluster-is-unstable

      - alert: RingboltNodeUnhealthy
        expr: sum by (job, instance, reason) (ringbolt_cluster_node_problems) > 0
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} is unhealthy: {{ $labels.reason }}"
          runbook: docs/operating/cluster.md#node-health

      - alert: RingboltUnderReplicated
        expr: sum by (job, instance) (ringbolt_cluster_under_replicated) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} leads under-replicated streams"
          runbook: docs/operating/troubleshooting.md#the-cluster-is-unstable

      - alert: RingboltStreamsLost
        expr: sum by (job, instance) (ringbolt_cluster_streams_lost) > 0
        labels: {severity: critical}
        annotations:
          summary: "The earlier store of {{ $labels.instance }} had the only replica of some streams"
          runbook: docs/operating/cluster.md#replace-a-disk-or-a-machine

      - alert: RingboltIncompatibleVersion
        expr: sum by (job, instance) (ringbolt_cluster_unsupported) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} cannot decode what other nodes send"
          runbook: docs/operating/troubleshooting.md#the-cluster-is-unstable

      - alert: RingboltFrequentElections
        expr: |
          sum by (job, instance) (increase(ringbolt_cluster_elections_won_total[10m]))
          / (sum by (job, instance) (ringbolt_cluster_replicas) + 1) > 1
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} wins more elections in 10 minutes than it has replicas"
          runbook: docs/operating/troubleshooting.md#the-cluster-is-unstable

      - alert: RingboltLinksFlapping
        expr: sum by (job, instance) (increase(ringbolt_links_lost_total[10m])) > 3
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} keeps losing routes or leaf connections"
          runbook: docs/operating/troubleshooting.md#the-cluster-is-unstable

      - alert: RingboltCertificateExpiring
        expr: ringbolt_tls_certificate_not_after_seconds - time() < 14 * 86400
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has a certificate that expires within 14 days"
          runbook: docs/operating/security.md#renewing-certificates

      - alert: RingboltAuditLoss
        expr: sum by (job, instance) (increase(ringbolt_audit_lost_total[5m])) > 0
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} lost audit events"
          runbook: docs/operating/security.md#under-load

      - alert: RingboltOpenListener
        expr: sum by (job, instance) (ringbolt_listener_open) > 0
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} accepts remote clients without credentials"
          runbook: docs/operating/security.md#public-listeners
