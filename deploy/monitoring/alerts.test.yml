# Each alert sees series on both sides of each threshold, and must fire only for those beyond it.
rule_files: [alerts.yml]
evaluation_interval: 5m
tests:
  - interval: 30s
    input_series:
      - {series: 'up{instance="good"}', values: '1+0x80'}
      - {series: 'up{instance="bad"}', values: '0+0x80'}
      - {series: 'ringbolt_build_info{instance="good"}', values: '1'}
      - {series: 'ringbolt_build_info{instance="bad"}', values: '1'}
    promql_expr_test:
      - expr: count by (instance) (ALERTS{alertname="RingboltDown",alertstate="firing"})
        eval_time: 40m
        exp_samples: [{labels: '{instance="bad"}', value: 1}]

  - interval: 30s
    input_series:
      - {series: 'ringbolt_loop_seconds_total{instance="good"}', values: '0+1x80'}
      - {series: 'ringbolt_loop_seconds_total{instance="bad"}', values: '0+0x80'}
    promql_expr_test:
      - expr: count by (instance) (ALERTS{alertname="RingboltShardStuck",alertstate="firing"})
        eval_time: 40m
        exp_samples: [{labels: '{instance="bad"}', value: 1}]

  - interval: 30s
    input_series:
      - {series: 'ringbolt_delivery_latency_seconds_bucket{instance="good",le="0.001"}', values: '0+951x80'}
      - {series: 'ringbolt_delivery_latency_seconds_bucket{instance="good",le="0.005"}', values: '0+991x80'}
      - {series: 'ringbolt_delivery_latency_seconds_bucket{instance="good",le="0.01"}', values: '0+1000x80'}
      - {series: 'ringbolt_delivery_latency_seconds_bucket{instance="good",le="+Inf"}', values: '0+1000x80'}
      - {series: 'ringbolt_delivery_latency_seconds_bucket{instance="p95",le="0.001"}', values: '0+949x80'}
      - {series: 'ringbolt_delivery_latency_seconds_bucket{instance="p95",le="0.005"}', values: '0+991x80'}
      - {series: 'ringbolt_delivery_latency_seconds_bucket{instance="p95",le="0.01"}', values: '0+1000x80'}
      - {series: 'ringbolt_delivery_latency_seconds_bucket{instance="p95",le="+Inf"}', values: '0+1000x80'}
      - {series: 'ringbolt_delivery_latency_seconds_bucket{instance="p99",le="0.001"}', values: '0+951x80'}
      - {series: 'ringbolt_delivery_latency_seconds_bucket{instance="p99",le="0.005"}', values: '0+989x80'}
      - {series: 'ringbolt_delivery_latency_seconds_bucket{instance="p99",le="0.01"}', values: '0+1000x80'}
      - {series: 'ringbolt_delivery_latency_seconds_bucket{instance="p99",le="+Inf"}', values: '0+1000x80'}
      - {series: 'ringbolt_delivery_latency_seconds_bucket{instance="just started",le="0.01"}', values: '_x77 0+1000x3'}
      - {series: 'ringbolt_delivery_latency_seconds_bucket{instance="just started",le="+Inf"}', values: '_x77 0+1000x3'}
      - {series: 'ringbolt_delivery_latency_seconds_bucket{instance="both",le="0.001"}', values: '0+949x80'}
      - {series: 'ringbolt_delivery_latency_seconds_bucket{instance="both",le="0.005"}', values: '0+989x80'}
      - {series: 'ringbolt_delivery_latency_seconds_bucket{instance="both",le="0.01"}', values: '0+1000x80'}
      - {series: 'ringbolt_delivery_latency_seconds_bucket{instance="both",le="+Inf"}', values: '0+1000x80'}
    promql_expr_test:
      - expr: count by (instance, severity) (ALERTS{alertname="RingboltLatency",alertstate="firing"})
        eval_time: 40m
        exp_samples:
          - {labels: '{instance="p95",severity="warning"}', value: 1}
          - {labels: '{instance="p99",severity="critical"}', value: 1}
          - {labels: '{instance="both",severity="critical"}', value: 1}

  - interval: 30s
    input_series:
      - {series: 'ringbolt_loop_seconds_total{instance="good",state="busy"}', values: '0+25x80'}
      - {series: 'ringbolt_loop_seconds_total{instance="bad",state="busy"}', values: '0+26x80'}
    promql_expr_test:
      - expr: count by (instance) (ALERTS{alertname="RingboltShardBusy",alertstate="firing"})
        eval_time: 40m
        exp_samples: [{labels: '{instance="bad"}', value: 1}]

  - interval: 30s
    input_series:
      - {series: 'ringbolt_run_queue_seconds_total{instance="good"}', values: '0+2.9x80'}
      - {series: 'ringbolt_run_queue_seconds_total{instance="bad"}', values: '0+3.1x80'}
    promql_expr_test:
      - expr: count by (instance) (ALERTS{alertname="RingboltCpuContention",alertstate="firing"})
        eval_time: 40m
        exp_samples: [{labels: '{instance="bad"}', value: 1}]

  - interval: 30s
    input_series:
      - {series: 'ringbolt_stall_seconds_total{instance="good"}', values: '0+0.09x80'}
      - {series: 'ringbolt_stall_seconds_total{instance="bad"}', values: '0+0.11x80'}
    promql_expr_test:
      - expr: count by (instance) (ALERTS{alertname="RingboltStalls",alertstate="firing"})
        eval_time: 40m
        exp_samples: [{labels: '{instance="bad"}', value: 1}]

  # The name of an instance is its drops in 10,000 messages.
  - interval: 30s
    input_series:
      - {series: 'ringbolt_messages_dropped_total{instance="9"}', values: '0+9x80'}
      - {series: 'ringbolt_messages_in_total{instance="9"}', values: '0+10000x80'}
      - {series: 'ringbolt_messages_out_total{instance="9"}', values: '0+0x80'}
      - {series: 'ringbolt_messages_dropped_total{instance="11"}', values: '0+11x80'}
      - {series: 'ringbolt_messages_in_total{instance="11"}', values: '0+10000x80'}
      - {series: 'ringbolt_messages_out_total{instance="11"}', values: '0+0x80'}
      - {series: 'ringbolt_messages_dropped_total{instance="99"}', values: '0+99x80'}
      - {series: 'ringbolt_messages_in_total{instance="99"}', values: '0+100x80'}
      - {series: 'ringbolt_messages_out_total{instance="99"}', values: '0+10000x80'}
      - {series: 'ringbolt_messages_dropped_total{instance="101"}', values: '0+101x80'}
      - {series: 'ringbolt_messages_in_total{instance="101"}', values: '0+100x80'}
      - {series: 'ringbolt_messages_out_total{instance="101"}', values: '0+10000x80'}
      - {series: 'ringbolt_messages_dropped_total{instance="499"}', values: '0+499x80'}
      - {series: 'ringbolt_messages_in_total{instance="499"}', values: '0+10000x80'}
      - {series: 'ringbolt_messages_out_total{instance="499"}', values: '0+0x80'}
      - {series: 'ringbolt_messages_dropped_total{instance="just started"}', values: '_x77 0+501x3'}
      - {series: 'ringbolt_messages_in_total{instance="just started"}', values: '_x77 0+10000x3'}
      - {series: 'ringbolt_messages_out_total{instance="just started"}', values: '_x77 0+0x3'}
      - {series: 'ringbolt_messages_dropped_total{instance="501"}', values: '0+501x80'}
      - {series: 'ringbolt_messages_in_total{instance="501"}', values: '0+10000x80'}
      - {series: 'ringbolt_messages_out_total{instance="501"}', values: '0+0x80'}
    promql_expr_test:
      - expr: count by (instance, severity) (ALERTS{alertname="RingboltDrops",alertstate="firing"})
        eval_time: 40m
        exp_samples:
          - {labels: '{instance="11",severity="info"}', value: 1}
          - {labels: '{instance="99",severity="info"}', value: 1}
          - {labels: '{instance="101",severity="warning"}', value: 1}
          - {labels: '{instance="499",severity="warning"}', value: 1}
          - {labels: '{instance="501",severity="critical"}', value: 1}

  - interval: 30s
    input_series:
      - {series: 'ringbolt_connections_closed_total{instance="good",reason="slow_consumer"}', values: '0+0x80'}
      - {series: 'ringbolt_connections_closed_total{instance="bad",reason="slow_consumer"}', values: '0+0x75 1+0x4'}
    promql_expr_test:
      - expr: count by (instance) (ALERTS{alertname="RingboltSlowConsumer",alertstate="firing"})
        eval_time: 40m
        exp_samples: [{labels: '{instance="bad"}', value: 1}]

  - interval: 30s
    input_series:
      - {series: 'ringbolt_publishers_paused{instance="good"}', values: '0+0x80'}
      - {series: 'ringbolt_publishers_paused{instance="bad"}', values: '1+0x80'}
    promql_expr_test:
      - expr: count by (instance) (ALERTS{alertname="RingboltPublishersPaused",alertstate="firing"})
        eval_time: 40m
        exp_samples: [{labels: '{instance="bad"}', value: 1}]

  - interval: 30s
    input_series:
      - {series: 'ringbolt_work_messages{instance="good"}', values: '10000+0x80'}
      - {series: 'ringbolt_work_messages{instance="bad"}', values: '10001+0x80'}
      - series: 'ringbolt_queue_jobs{instance="bad",queue="w",storage="memory",state="waiting"}'
        values: '10001+0x80'
      - {series: 'ringbolt_queue_jobs{queue="good",storage="durable",state="waiting"}', values: '10000+0x80'}
      - {series: 'ringbolt_queue_jobs{queue="bad",storage="durable",state="waiting"}', values: '10000+0x80'}
      - {series: 'ringbolt_queue_jobs{queue="bad",storage="durable",state="backoff"}', values: '1+0x80'}
      - series: 'ringbolt_queue_jobs{queue="task-a",storage="durable",state="waiting"}'
        values: '10001+0x80'
    promql_expr_test:
      - expr: count by (instance, queue) (ALERTS{alertname="RingboltQueueBacklog",alertstate="firing"})
        eval_time: 40m
        exp_samples: [{labels: '{instance="bad"}', value: 1}, {labels: '{queue="bad"}', value: 1}]

  - interval: 30s
    input_series:
      - {series: 'ringbolt_work_bytes{instance="good"}', values: '699+0x80'}
      - {series: 'ringbolt_work_bytes{instance="bad"}', values: '701+0x80'}
      - {series: 'ringbolt_work_bytes_max{instance="good"}', values: '1000+0x80'}
      - {series: 'ringbolt_work_bytes_max{instance="bad"}', values: '1000+0x80'}
    promql_expr_test:
      - expr: count by (instance) (ALERTS{alertname="RingboltQueueMemory",alertstate="firing"})
        eval_time: 40m
        exp_samples: [{labels: '{instance="bad"}', value: 1}]

  - interval: 30s
    input_series:
      - series: 'ringbolt_queue_stuck_seconds{instance="good",account="A",queue="w",cause="no_members"}'
        values: '120+0x80'
      - series: 'ringbolt_queue_stuck_seconds{instance="bad",account="A",queue="w",cause="no_members"}'
        values: '121+0x80'
    promql_expr_test:
      - expr: count by (instance) (ALERTS{alertname="RingboltQueueStuck",alertstate="firing"})
        eval_time: 40m
        exp_samples: [{labels: '{instance="bad"}', value: 1}]
    alert_rule_test:
      - alertname: RingboltQueueStuck
        eval_time: 40m
        exp_alerts:
          - exp_labels: {severity: warning, instance: bad, account: A, queue: w, cause: no_members}
            exp_annotations:
              summary: 'Queue "w" of account A on bad is stuck: no members'
              runbook: docs/operating/troubleshooting.md#a-queue-is-stuck

  - interval: 30s
    input_series:
      - {series: 'ringbolt_dead_letters_total{instance="good"}', values: '0+0x80'}
      - {series: 'ringbolt_dead_letters_total{instance="bad"}', values: '0+0x75 1+0x4'}
      - {series: 'ringbolt_dead_letters_total{instance="durable"}', values: '0+0x80'}
      - {series: 'ringbolt_stream_dead_letters_total{instance="good"}', values: '7+0x80'}
      - {series: 'ringbolt_stream_dead_letters_total{instance="durable"}', values: '0+0x75 1+0x4'}
    promql_expr_test:
      - expr: count by (instance) (ALERTS{alertname="RingboltDeadLetters",alertstate="firing"})
        eval_time: 40m
        exp_samples: [{labels: '{instance="bad"}', value: 1}, {labels: '{instance="durable"}', value: 1}]

  - interval: 30s
    input_series:
      - {series: 'ringbolt_mqtt_queues_ratio{instance="good"}', values: '0.6+0x80'}
      - {series: 'ringbolt_mqtt_queues_ratio{instance="bad"}', values: '0.7+0x80'}
    promql_expr_test:
      - expr: count by (instance) (ALERTS{alertname="RingboltMqttQueueNearlyFull",alertstate="firing"})
        eval_time: 40m
        exp_samples: [{labels: '{instance="bad"}', value: 1}]

  - interval: 30s
    input_series:
      - {series: 'ringbolt_stream_dead_letters_full{instance="good"}', values: '0+0x80'}
      - {series: 'ringbolt_stream_dead_letters_full{instance="bad"}', values: '1+0x80'}
    promql_expr_test:
      - expr: count by (instance) (ALERTS{alertname="RingboltDeadLettersNearlyFull",alertstate="firing"})
        eval_time: 40m
        exp_samples: [{labels: '{instance="bad"}', value: 1}]

  - interval: 30s
    input_series:
      - {series: 'ringbolt_stream_dead_letters_refused_total{instance="good"}', values: '0+0x80'}
      - {series: 'ringbolt_stream_dead_letters_refused_total{instance="bad"}', values: '0+0x75 1+0x4'}
    promql_expr_test:
      - expr: count by (instance) (ALERTS{alertname="RingboltDeadLettersRefused",alertstate="firing"})
        eval_time: 40m
        exp_samples: [{labels: '{instance="bad"}', value: 1}]

  - interval: 30s
    input_series:
      - {series: 'ringbolt_receive_buffers_free{instance="good"}', values: '11+0x80'}
      - {series: 'ringbolt_receive_buffers_free{instance="bad"}', values: '9+0x80'}
      - {series: 'ringbolt_receive_buffers{instance="good"}', values: '100+0x80'}
      - {series: 'ringbolt_receive_buffers{instance="bad"}', values: '100+0x80'}
    promql_expr_test:
      - expr: count by (instance) (ALERTS{alertname="RingboltReceiveBuffersLow",alertstate="firing"})
        eval_time: 40m
        exp_samples: [{labels: '{instance="bad"}', value: 1}]

  - interval: 30s
    input_series:
      - {series: 'ringbolt_memory_bytes{instance="good"}', values: '69+0x80'}
      - {series: 'ringbolt_memory_bytes{instance="bad"}', values: '71+0x80'}
      - {series: 'ringbolt_memory_limit_bytes{instance="good"}', values: '100+0x80'}
      - {series: 'ringbolt_memory_limit_bytes{instance="bad"}', values: '100+0x80'}
    promql_expr_test:
      - expr: count by (instance) (ALERTS{alertname="RingboltMemoryHigh",alertstate="firing"})
        eval_time: 40m
        exp_samples: [{labels: '{instance="bad"}', value: 1}]

  - interval: 30s
    input_series:
      - {series: 'ringbolt_memory_bytes{instance="good"}', values: '0+17x80'}
      - {series: 'ringbolt_memory_bytes{instance="bad"}', values: '0+21x80'}
      - {series: 'ringbolt_memory_limit_bytes{instance="good"}', values: '10000+0x80'}
      - {series: 'ringbolt_memory_limit_bytes{instance="bad"}', values: '10000+0x80'}
    promql_expr_test:
      - expr: count by (instance) (ALERTS{alertname="RingboltMemoryGrowing",alertstate="firing"})
        eval_time: 40m
        exp_samples: [{labels: '{instance="bad"}', value: 1}]

  - interval: 30s
    input_series:
      - {series: 'ringbolt_emergency_level{instance="good"}', values: '0+0x80'}
      - {series: 'ringbolt_emergency_level{instance="bad"}', values: '1+0x80'}
    promql_expr_test:
      - expr: count by (instance) (ALERTS{alertname="RingboltMemoryPressure",alertstate="firing"})
        eval_time: 40m
        exp_samples: [{labels: '{instance="bad"}', value: 1}]

  - interval: 30s
    input_series:
      - {series: 'ringbolt_connections{instance="good"}', values: '89+0x80'}
      - {series: 'ringbolt_connections{instance="bad"}', values: '91+0x80'}
      - {series: 'ringbolt_connections_limit{instance="good"}', values: '100+0x80'}
      - {series: 'ringbolt_connections_limit{instance="bad"}', values: '100+0x80'}
    promql_expr_test:
      - expr: count by (instance) (ALERTS{alertname="RingboltConnectionsHigh",alertstate="firing"})
        eval_time: 40m
        exp_samples: [{labels: '{instance="bad"}', value: 1}]

  - interval: 30s
    input_series:
      - {series: 'ringbolt_connections_refused_total{instance="good"}', values: '0+0x80'}
      - {series: 'ringbolt_connections_refused_total{instance="bad"}', values: '0+0x75 1+0x4'}
    promql_expr_test:
      - expr: count by (instance) (ALERTS{alertname="RingboltConnectionsRefused",alertstate="firing"})
        eval_time: 40m
        exp_samples: [{labels: '{instance="bad"}', value: 1}]

  - interval: 30s
    input_series:
      - {series: 'ringbolt_limited_total{instance="good"}', values: '0+0x80'}
      - {series: 'ringbolt_limited_total{instance="bad"}', values: '0+0x75 1+0x4'}
    promql_expr_test:
      - expr: count by (instance) (ALERTS{alertname="RingboltConnectionsLimited",alertstate="firing"})
        eval_time: 40m
        exp_samples: [{labels: '{instance="bad"}', value: 1}]

  - interval: 30s
    input_series:
      - {series: 'ringbolt_consumer_pending_messages{consumer="few"}', values: '1000+0x80'}
      - {series: 'ringbolt_consumer_oldest_unacknowledged_seconds{consumer="few"}', values: '61+0x80'}
      - {series: 'ringbolt_consumer_paused{consumer="few"}', values: '0+0x80'}
      - {series: 'ringbolt_consumer_pending_messages{consumer="fast"}', values: '1001+0x80'}
      - {series: 'ringbolt_consumer_oldest_unacknowledged_seconds{consumer="fast"}', values: '60+0x80'}
      - {series: 'ringbolt_consumer_paused{consumer="fast"}', values: '0+0x80'}
      - {series: 'ringbolt_consumer_pending_messages{consumer="paused"}', values: '1001+0x80'}
      - {series: 'ringbolt_consumer_oldest_unacknowledged_seconds{consumer="paused"}', values: '61+0x80'}
      - {series: 'ringbolt_consumer_paused{consumer="paused"}', values: '1+0x80'}
      - {series: 'ringbolt_consumer_pending_messages{consumer="bad"}', values: '1001+0x80'}
      - {series: 'ringbolt_consumer_oldest_unacknowledged_seconds{consumer="bad"}', values: '61+0x80'}
      - {series: 'ringbolt_consumer_paused{consumer="bad"}', values: '0+0x80'}
      - {series: 'ringbolt_consumer_pending_messages{consumer="electing"}', values: '1001+0x79 stale'}
      - {series: 'ringbolt_consumer_oldest_unacknowledged_seconds{consumer="electing"}', values: '61+0x79 stale'}
      - {series: 'ringbolt_consumer_pending_messages{consumer="moved",instance="old"}', values: '1001+0x77 stale'}
      - {series: 'ringbolt_consumer_oldest_unacknowledged_seconds{consumer="moved",instance="old"}', values: '61+0x77 stale'}
      - {series: 'ringbolt_consumer_pending_messages{consumer="moved",instance="new"}', values: '_x78 1001+0x2'}
      - {series: 'ringbolt_consumer_oldest_unacknowledged_seconds{consumer="moved",instance="new"}', values: '_x78 61+0x2'}
    promql_expr_test:
      - expr: count by (consumer) (ALERTS{alertname="RingboltConsumerBehind",alertstate="firing"})
        eval_time: 40m
        exp_samples:
          - {labels: '{consumer="bad"}', value: 1}
          - {labels: '{consumer="electing"}', value: 1}
          - {labels: '{consumer="moved"}', value: 1}

  - interval: 30s
    input_series:
      - {series: 'ringbolt_stream_publish_seconds_bucket{instance="good",le="0.1"}', values: '0+901x80'}
      - {series: 'ringbolt_stream_publish_seconds_bucket{instance="good",le="0.25"}', values: '0+1000x80'}
      - {series: 'ringbolt_stream_publish_seconds_bucket{instance="good",le="+Inf"}', values: '0+1000x80'}
      - {series: 'ringbolt_stream_publish_seconds_bucket{instance="bad",le="0.1"}', values: '0+899x80'}
      - {series: 'ringbolt_stream_publish_seconds_bucket{instance="bad",le="0.25"}', values: '0+1000x80'}
      - {series: 'ringbolt_stream_publish_seconds_bucket{instance="bad",le="+Inf"}', values: '0+1000x80'}
    promql_expr_test:
      - expr: count by (instance) (ALERTS{alertname="RingboltPublishesSlow",alertstate="firing"})
        eval_time: 40m
        exp_samples: [{labels: '{instance="bad"}', value: 1}]

  - interval: 30s
    input_series:
      - {series: 'ringbolt_stream_bytes{instance="good",shard="0",reason="file"}', values: '40+0x80'}
      - {series: 'ringbolt_stream_bytes{instance="good",shard="1",reason="file"}', values: '39+0x80'}
      - {series: 'ringbolt_stream_bytes{instance="good",shard="0",reason="memory"}', values: '40+0x80'}
      - {series: 'ringbolt_store_limit_bytes{instance="good",reason="file"}', values: '100+0x80'}
      - {series: 'ringbolt_stream_bytes{instance="bad",shard="0",reason="file"}', values: '40+0x80'}
      - {series: 'ringbolt_stream_bytes{instance="bad",shard="1",reason="file"}', values: '41+0x80'}
      - {series: 'ringbolt_stream_bytes{instance="bad",shard="0",reason="memory"}', values: '40+0x80'}
      - {series: 'ringbolt_store_limit_bytes{instance="bad",reason="file"}', values: '100+0x80'}
    promql_expr_test:
      - expr: count by (instance) (ALERTS{alertname="RingboltStoreNearlyFull",alertstate="firing"})
        eval_time: 40m
        exp_samples: [{labels: '{instance="bad"}', value: 1}]

  - interval: 30s
    input_series:
      - {series: 'ringbolt_stream_stored_bytes{stream="good"}', values: '79+0x80'}
      - {series: 'ringbolt_stream_limit_bytes{stream="good",discard="new"}', values: '100+0x80'}
      - {series: 'ringbolt_stream_stored_bytes{stream="ring"}', values: '100+0x80'}
      - {series: 'ringbolt_stream_limit_bytes{stream="ring",discard="old"}', values: '100+0x80'}
      - {series: 'ringbolt_stream_stored_bytes{stream="bytes"}', values: '81+0x80'}
      - {series: 'ringbolt_stream_limit_bytes{stream="bytes",discard="new"}', values: '100+0x80'}
      - {series: 'ringbolt_stream_stored_messages{stream="messages"}', values: '81+0x80'}
      - {series: 'ringbolt_stream_limit_messages{stream="messages",discard="new"}', values: '100+0x80'}
    promql_expr_test:
      - expr: count by (stream) (ALERTS{alertname="RingboltStreamNearlyFull",alertstate="firing"})
        eval_time: 40m
        exp_samples:
          - {labels: '{stream="bytes"}', value: 1}
          - {labels: '{stream="messages"}', value: 1}

  - interval: 30s
    input_series:
      - {series: 'ringbolt_stream_volumes_full{instance="good"}', values: '0+0x80'}
      - {series: 'ringbolt_stream_volumes_full{instance="bad"}', values: '1+0x80'}
    promql_expr_test:
      - expr: count by (instance) (ALERTS{alertname="RingboltDiskFull",alertstate="firing"})
        eval_time: 40m
        exp_samples: [{labels: '{instance="bad"}', value: 1}]

  - interval: 30s
    input_series:
      - {series: 'ringbolt_stream_volumes_failed{instance="good"}', values: '0+0x80'}
      - {series: 'ringbolt_stream_volumes_failed{instance="bad"}', values: '1+0x80'}
    promql_expr_test:
      - expr: count by (instance) (ALERTS{alertname="RingboltDiskFailed",alertstate="firing"})
        eval_time: 40m
        exp_samples: [{labels: '{instance="bad"}', value: 1}]

  - interval: 30s
    input_series:
      - {series: 'ringbolt_stream_messages_lost{instance="good"}', values: '0+0x80'}
      - {series: 'ringbolt_stream_messages_lost{instance="bad"}', values: '1+0x80'}
    promql_expr_test:
      - expr: count by (instance) (ALERTS{alertname="RingboltMessagesLost",alertstate="firing"})
        eval_time: 40m
        exp_samples: [{labels: '{instance="bad"}', value: 1}]

  - interval: 30s
    input_series:
      - {series: 'ringbolt_stream_refusals_total{instance="good"}', values: '0+0x80'}
      - {series: 'ringbolt_stream_refusals_total{instance="bad"}', values: '0+0x75 1+0x4'}
    promql_expr_test:
      - expr: count by (instance) (ALERTS{alertname="RingboltStreamRefusals",alertstate="firing"})
        eval_time: 40m
        exp_samples: [{labels: '{instance="bad"}', value: 1}]

  - interval: 30s
    input_series:
      - {series: 'ringbolt_cluster_metadata_current{instance="good"}', values: '1+0x80'}
      - {series: 'ringbolt_cluster_metadata_current{instance="bad"}', values: '0+0x80'}
      - {series: 'ringbolt_cluster_nodes{instance="good"}', values: '3+0x80'}
      - {series: 'ringbolt_cluster_nodes{instance="bad"}', values: '3+0x80'}
    promql_expr_test:
      - expr: count by (instance) (ALERTS{alertname="RingboltMetadataUnavailable",alertstate="firing"})
        eval_time: 40m
        exp_samples: [{labels: '{instance="bad"}', value: 1}]

  - interval: 30s
    input_series:
      - {series: 'ringbolt_cluster_leaderless{instance="good"}', values: '0+0x80'}
      - {series: 'ringbolt_cluster_leaderless{instance="bad"}', values: '1+0x80'}
    promql_expr_test:
      - expr: count by (instance) (ALERTS{alertname="RingboltNoLeader",alertstate="firing"})
        eval_time: 40m
        exp_samples: [{labels: '{instance="bad"}', value: 1}]

  - interval: 30s
    input_series:
      - {series: 'ringbolt_cluster_nodes_down{instance="good"}', values: '0+0x80'}
      - {series: 'ringbolt_cluster_nodes_down{instance="bad"}', values: '1+0x80'}
    promql_expr_test:
      - expr: count by (instance) (ALERTS{alertname="RingboltNodeDown",alertstate="firing"})
        eval_time: 40m
        exp_samples: [{labels: '{instance="bad"}', value: 1}]

  - interval: 30s
    input_series:
      - {series: 'ringbolt_cluster_node_problems{instance="good",reason="disk_stalled"}', values: '0+0x80'}
      - {series: 'ringbolt_cluster_node_problems{instance="bad",reason="disk_stalled"}', values: '1+0x80'}
    promql_expr_test:
      - expr: count by (instance) (ALERTS{alertname="RingboltNodeUnhealthy",alertstate="firing"})
        eval_time: 40m
        exp_samples: [{labels: '{instance="bad"}', value: 1}]

  - interval: 30s
    input_series:
      - {series: 'ringbolt_cluster_streams_lost{instance="good"}', values: '0+0x80'}
      - {series: 'ringbolt_cluster_streams_lost{instance="bad"}', values: '1+0x80'}
    promql_expr_test:
      - expr: count by (instance) (ALERTS{alertname="RingboltStreamsLost",alertstate="firing"})
        eval_time: 40m
        exp_samples: [{labels: '{instance="bad"}', value: 1}]

  - interval: 30s
    input_series:
      - {series: 'ringbolt_cluster_under_replicated{instance="good"}', values: '0+0x80'}
      - {series: 'ringbolt_cluster_under_replicated{instance="bad"}', values: '1+0x80'}
    promql_expr_test:
      - expr: count by (instance) (ALERTS{alertname="RingboltUnderReplicated",alertstate="firing"})
        eval_time: 40m
        exp_samples: [{labels: '{instance="bad"}', value: 1}]

  - interval: 30s
    input_series:
      - {series: 'ringbolt_cluster_unsupported{instance="good"}', values: '0+0x80'}
      - {series: 'ringbolt_cluster_unsupported{instance="bad"}', values: '1+0x80'}
    promql_expr_test:
      - expr: count by (instance) (ALERTS{alertname="RingboltIncompatibleVersion",alertstate="firing"})
        eval_time: 40m
        exp_samples: [{labels: '{instance="bad"}', value: 1}]

  - interval: 30s
    input_series:
      - {series: 'ringbolt_cluster_elections_won_total{instance="good"}', values: '0+1x80'}
      - {series: 'ringbolt_cluster_elections_won_total{instance="bad"}', values: '0+1x80'}
      - {series: 'ringbolt_cluster_replicas{instance="good"}', values: '20+0x80'}
      - {series: 'ringbolt_cluster_replicas{instance="bad"}', values: '18+0x80'}
    promql_expr_test:
      - expr: count by (instance) (ALERTS{alertname="RingboltFrequentElections",alertstate="firing"})
        eval_time: 40m
        exp_samples: [{labels: '{instance="bad"}', value: 1}]

  - interval: 30s
    input_series:
      - {series: 'ringbolt_links_lost_total{instance="good"}', values: '0+0.14x80'}
      - {series: 'ringbolt_links_lost_total{instance="bad"}', values: '0+0.16x80'}
    promql_expr_test:
      - expr: count by (instance) (ALERTS{alertname="RingboltLinksFlapping",alertstate="firing"})
        eval_time: 40m
        exp_samples: [{labels: '{instance="bad"}', value: 1}]

  - interval: 30s
    input_series:
      - {series: 'ringbolt_tls_certificate_not_after_seconds{instance="good"}', values: '1212001+0x80'}
      - {series: 'ringbolt_tls_certificate_not_after_seconds{instance="bad"}', values: '1211999+0x80'}
    promql_expr_test:
      - expr: count by (instance) (ALERTS{alertname="RingboltCertificateExpiring",alertstate="firing"})
        eval_time: 40m
        exp_samples: [{labels: '{instance="bad"}', value: 1}]

  - interval: 30s
    input_series:
      - {series: 'ringbolt_audit_lost_total{instance="good"}', values: '0+0x80'}
      - {series: 'ringbolt_audit_lost_total{instance="bad"}', values: '0+0x75 1+0x4'}
    promql_expr_test:
      - expr: count by (instance) (ALERTS{alertname="RingboltAuditLoss",alertstate="firing"})
        eval_time: 40m
        exp_samples: [{labels: '{instance="bad"}', value: 1}]

  - interval: 30s
    input_series:
      - {series: 'ringbolt_listener_open{instance="good"}', values: '0+0x80'}
      - {series: 'ringbolt_listener_open{instance="bad"}', values: '1+0x80'}
    promql_expr_test:
      - expr: count by (instance) (ALERTS{alertname="RingboltOpenListener",alertstate="firing"})
        eval_time: 40m
        exp_samples: [{labels: '{instance="bad"}', value: 1}]

  - interval: 30s
    input_series:
      - {series: 'ringbolt_task_oldest_startable_seconds{instance="good"}', values: '300+0x80'}
      - {series: 'ringbolt_task_oldest_startable_seconds{instance="bad"}', values: '301+0x80'}
      - {series: 'ringbolt_task_oldest_waiting_seconds{instance="good"}', values: '9000+0x80'}
      - {series: 'ringbolt_task_workers{instance="bad"}', values: '1+0x80'}
      - {series: 'ringbolt_task_oldest_startable_seconds{instance="unserved"}', values: '301+0x80'}
      - {series: 'ringbolt_task_workers{instance="unserved"}', values: '0+0x80'}
    promql_expr_test:
      - expr: count by (instance) (ALERTS{alertname="RingboltTasksWaiting",alertstate="firing"})
        eval_time: 40m
        exp_samples: [{labels: '{instance="bad"}', value: 1}]

  - interval: 30s
    input_series:
      - {series: 'ringbolt_tasks_waiting{instance="good",cause="key"}', values: '9+0x80'}
      - {series: 'ringbolt_tasks_waiting{instance="good",cause="no_worker"}', values: '0+0x75 1+0x4'}
      - {series: 'ringbolt_tasks_waiting{instance="bad",cause="no_worker"}', values: '1+0x80'}
    promql_expr_test:
      - expr: count by (instance) (ALERTS{alertname="RingboltTasksNoWorker",alertstate="firing"})
        eval_time: 40m
        exp_samples: [{labels: '{instance="bad"}', value: 1}]

  - interval: 30s
    input_series:
      - {series: 'ringbolt_task_handed_back_seconds{instance="good"}', values: '300+0x80'}
      - {series: 'ringbolt_task_handed_back_seconds{instance="bad"}', values: '301+0x80'}
    promql_expr_test:
      - expr: count by (instance) (ALERTS{alertname="RingboltTaskHandedBack",alertstate="firing"})
        eval_time: 40m
        exp_samples: [{labels: '{instance="bad"}', value: 1}]

  - interval: 30s
    input_series:
      - {series: 'ringbolt_task_oldest_running_seconds{instance="good"}', values: '1800+0x80'}
      - {series: 'ringbolt_task_oldest_running_seconds{instance="bad"}', values: '1801+0x80'}
    promql_expr_test:
      - expr: count by (instance) (ALERTS{alertname="RingboltTaskHung",alertstate="firing"})
        eval_time: 40m
        exp_samples: [{labels: '{instance="bad"}', value: 1}]

  - interval: 30s
    input_series:
      - {series: 'ringbolt_task_schedules_stopped{instance="good"}', values: '0+0x80'}
      - {series: 'ringbolt_task_schedules_stopped{instance="bad"}', values: '1+0x80'}
    promql_expr_test:
      - expr: count by (instance) (ALERTS{alertname="RingboltSchedulesStopped",alertstate="firing"})
        eval_time: 40m
        exp_samples: [{labels: '{instance="bad"}', value: 1}]

  - interval: 30s
    input_series:
      - {series: 'ringbolt_tasks_failed_total{instance="good"}', values: '0+9x80'}
      - {series: 'ringbolt_tasks_failed_total{instance="bad"}', values: '0+11x80'}
      - {series: 'ringbolt_tasks_completed_total{instance="good"}', values: '0+100x80'}
      - {series: 'ringbolt_tasks_completed_total{instance="bad"}', values: '0+100x80'}
    promql_expr_test:
      - expr: count by (instance) (ALERTS{alertname="RingboltTasksFailing",alertstate="firing"})
        eval_time: 40m
        exp_samples: [{labels: '{instance="bad"}', value: 1}]

  - interval: 30s
    input_series:
      - {series: 'ringbolt_tasks_failed_total{instance="good"}', values: '_x75 4+0x5'}
      - {series: 'ringbolt_tasks_failed_total{instance="bad"}', values: '_x75 5+0x5'}
      - {series: 'ringbolt_tasks_completed_total{instance="good"}', values: '_x75 0+0x5'}
      - {series: 'ringbolt_tasks_completed_total{instance="bad"}', values: '_x75 0+0x5'}
      - {series: 'ringbolt_build_info{instance="good"}', values: '1+0x80'}
      - {series: 'ringbolt_build_info{instance="bad"}', values: '1+0x80'}
    promql_expr_test:
      - expr: count by (instance) (ALERTS{alertname="RingboltTasksFailing",alertstate="firing"})
        eval_time: 40m
        exp_samples: [{labels: '{instance="bad"}', value: 1}]
