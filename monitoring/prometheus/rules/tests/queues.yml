evaluation_interval: 1m
tests:
  - name: 'the workers of one queue stop, and a node that is cut off sees no queue move'
    interval: 1m
    input_series:
      - {series: 'paxos_has_leader{job="paxos",cluster="demo",node="n1"}', values: '1x20'}
      - {series: 'paxos_has_leader{job="paxos",cluster="demo",node="n2"}', values: '0x20'}
      - {series: 'paxos_queue_unconsumed_seconds{job="paxos",cluster="demo",node="n1",db="db0",queue="mail"}', values: '0+60x15 0x4'}
      - {series: 'paxos_queue_unconsumed_seconds{job="paxos",cluster="demo",node="n1",db="db0",queue="busy"}', values: '3x20'}
      - {series: 'paxos_queue_unconsumed_seconds{job="paxos",cluster="demo",node="n2",db="db0",queue="busy"}', values: '0+60x20'}
    alert_rule_test:
      - alertname: PaxosQueueNotConsumed
        eval_time: 10m
        exp_alerts: []
      - alertname: PaxosQueueNotConsumed
        eval_time: 15m
        exp_alerts:
          - exp_labels: {severity: warning, cluster: demo, db: db0, queue: mail}
            exp_annotations:
              summary: 'demo: nobody consumes the queue mail'
              description: 'The queue has a backlog, and nothing has been taken from it for 15m 0s. No job is lost. Check that its workers are running.'
              command: 'paxosctl call CLIENT LIST'
              runbook_url: 'monitoring/RUNBOOK.md#paxosqueuenotconsumed'
      - alertname: PaxosQueueNotConsumed
        eval_time: 17m
        exp_alerts: []
