# Tests of recording rules that the alert tests do not cover.
# `tests/rules.rs` adds the rules that this file names.
evaluation_interval: 15s
tests:
  - name: 'availability is the fraction of successful commands, excluding redirected commands'
    interval: 15s
    input_series:
      - {series: 'up{job="paxos",cluster="demo",node="n2"}', values: '1x60'}
      - {series: 'paxos_is_leader{job="paxos",cluster="demo",node="n2"}', values: '1x60'}
      - {series: 'paxos_client_requests_total{job="paxos",cluster="demo",node="n2",op="write",code="ok"}', values: '0+90x60'}
      - {series: 'paxos_client_requests_total{job="paxos",cluster="demo",node="n2",op="read",code="tryagain"}', values: '0+10x60'}
      - {series: 'paxos_client_requests_total{job="paxos",cluster="demo",node="n2",op="read",code="moved"}', values: '0+900x60'}
    promql_expr_test:
      - expr: cluster:paxos_availability:ratio5m
        eval_time: 10m
        exp_samples:
          - {labels: 'cluster:paxos_availability:ratio5m{cluster="demo"}', value: 0.9}

  - name: 'availability without clients is the fraction of time with a leader'
    interval: 15s
    input_series:
      - {series: 'up{job="paxos",cluster="demo",node="n1"}', values: '1x60'}
      - {series: 'up{job="paxos",cluster="demo",node="n2"}', values: '1x30 0x30'}
      - {series: 'paxos_is_leader{job="paxos",cluster="demo",node="n2"}', values: '1x30 stale'}
      - {series: 'paxos_is_leader{job="paxos",cluster="demo",node="n1"}', values: '0x40 1x30'}
      - {series: 'paxos_client_requests_total{job="paxos",cluster="demo",node="n1",op="write",code="ok"}', values: '0x60'}
    promql_expr_test:
      # There was no leader in 10 of the last 21 samples. Prometheus 3 excludes the oldest one, which
      # leaves 10 of 20.
      - expr: |
          count by (cluster) (
            round(1000 * cluster:paxos_availability:ratio5m) == 524
            or round(1000 * cluster:paxos_availability:ratio5m) == 500
          )
        eval_time: 10m15s
        exp_samples:
          - {labels: '{cluster="demo"}', value: 1}

  - name: 'a node that restarts and catches up adds no chosen slots and no leader changes'
    interval: 15s
    input_series:
      - {series: 'paxos_chosen_slot{job="paxos",cluster="demo",node="n1"}', values: '150+150x20'}
      - {series: 'paxos_chosen_slot{job="paxos",cluster="demo",node="n2"}', values: '150 stale _x7 0 150 1800+150x9'}
      - {series: 'paxos_leader_changes_total{job="paxos",cluster="demo",node="n1"}', values: '4 5 6x18'}
      - {series: 'paxos_leader_changes_total{job="paxos",cluster="demo",node="n2"}', values: '4 stale _x7 4 4 6x9'}
    promql_expr_test:
      - expr: cluster:paxos_slots_chosen:rate1m
        eval_time: 3m
        exp_samples:
          - {labels: 'cluster:paxos_slots_chosen:rate1m{cluster="demo"}', value: 10}
      - expr: changes(cluster:paxos_leader_changes:max[5m])
        eval_time: 4m
        exp_samples:
          - {labels: '{cluster="demo"}', value: 2}

  - name: 'lag comes from the leader and is labeled with the follower'
    interval: 15s
    input_series:
      - {series: 'up{job="paxos",cluster="demo",node="n1"}', values: '1x60'}
      - {series: 'up{job="paxos",cluster="demo",node="n2"}', values: '1x60'}
      - {series: 'paxos_is_leader{job="paxos",cluster="demo",node="n1"}', values: '0x10'}
      - {series: 'paxos_is_leader{job="paxos",cluster="demo",node="n2"}', values: '1x10'}
      - {series: 'paxos_replication_lag_slots{job="paxos",cluster="demo",node="n2",peer="n1"}', values: '7x10'}
      - {series: 'paxos_replication_lag_slots{job="paxos",cluster="demo",node="n2",peer="n3"}', values: '0x10'}
      - {series: 'paxos_replication_lag_slots{job="paxos",cluster="demo",node="n1",peer="n3"}', values: '99x10'}
      - {series: 'paxos_replication_lag_seconds{job="paxos",cluster="demo",node="n2",peer="n1"}', values: '0.5x10'}
    promql_expr_test:
      - expr: cluster_node:paxos_replication_lag_slots:max
        eval_time: 1m
        exp_samples:
          - {labels: 'cluster_node:paxos_replication_lag_slots:max{cluster="demo",node="n1"}', value: 7}
          - {labels: 'cluster_node:paxos_replication_lag_slots:max{cluster="demo",node="n3"}', value: 0}
      - expr: cluster_node:paxos_replication_lag_seconds:max
        eval_time: 1m
        exp_samples:
          - {labels: 'cluster_node:paxos_replication_lag_seconds:max{cluster="demo",node="n1"}', value: 0.5}

  - name: 'one Prometheus can monitor two clusters'
    interval: 15s
    input_series:
      - {series: 'up{job="paxos",cluster="a",node="n1"}', values: '1x10'}
      - {series: 'up{job="paxos",cluster="b",node="n1"}', values: '0x10'}
      - {series: 'paxos_voters{job="paxos",cluster="a",node="n1"}', values: '1x10'}
      - {series: 'paxos_voters{job="paxos",cluster="b",node="n1"}', values: '3 3 stale'}
      - {series: 'paxos_is_voter{job="paxos",cluster="a",node="n1"}', values: '1x10'}
      - {series: 'paxos_configuration_number{job="paxos",cluster="a",node="n1"}', values: '4x10'}
    promql_expr_test:
      - expr: cluster:up:sum
        eval_time: 2m
        exp_samples:
          - {labels: 'cluster:up:sum{cluster="a"}', value: 1}
          - {labels: 'cluster:up:sum{cluster="b"}', value: 0}
      - expr: cluster:paxos_quorum_headroom:min
        eval_time: 2m
        exp_samples:
          - {labels: 'cluster:paxos_quorum_headroom:min{cluster="a"}', value: 0}
          - {labels: 'cluster:paxos_quorum_headroom:min{cluster="b"}', value: -2}
