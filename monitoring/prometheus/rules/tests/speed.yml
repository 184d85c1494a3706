# Alerts about latency and errors. Fast operations take less than 1.6 ms, slow ones 0.4 to 1.6 s.
# `tests/rules.rs` adds the rules that this file names.
evaluation_interval: 15s
tests:
  - name: 'PaxosSyncSlow fires when two fsyncs in a hundred are slow'
    interval: 15s
    input_series:
      - {series: 'up{job="paxos",cluster="demo",node="n1",host="h-n1"}', values: '1x60'}
      - {series: 'paxos_voters{job="paxos",cluster="demo",node="n1",host="h-n1"}', values: '3x60'}
      - {series: 'paxos_is_voter{job="paxos",cluster="demo",node="n1",host="h-n1"}', values: '1x60'}
      - {series: 'paxos_configuration_number{job="paxos",cluster="demo",node="n1",host="h-n1"}', values: '0x60'}
      - {series: 'paxos_is_leader{job="paxos",cluster="demo",node="n1",host="h-n1"}', values: '0x60'}
      - {series: 'paxos_chosen_slot{job="paxos",cluster="demo",node="n1",host="h-n1"}', values: '10+10x60'}
      - {series: 'up{job="paxos",cluster="demo",node="n2",host="h-n2"}', values: '1x60'}
      - {series: 'paxos_voters{job="paxos",cluster="demo",node="n2",host="h-n2"}', values: '3x60'}
      - {series: 'paxos_is_voter{job="paxos",cluster="demo",node="n2",host="h-n2"}', values: '1x60'}
      - {series: 'paxos_configuration_number{job="paxos",cluster="demo",node="n2",host="h-n2"}', values: '0x60'}
      - {series: 'paxos_is_leader{job="paxos",cluster="demo",node="n2",host="h-n2"}', values: '1x60'}
      - {series: 'paxos_chosen_slot{job="paxos",cluster="demo",node="n2",host="h-n2"}', values: '10+10x60'}
      - {series: 'up{job="paxos",cluster="demo",node="n3",host="h-n3"}', values: '1x60'}
      - {series: 'paxos_voters{job="paxos",cluster="demo",node="n3",host="h-n3"}', values: '3x60'}
      - {series: 'paxos_is_voter{job="paxos",cluster="demo",node="n3",host="h-n3"}', values: '1x60'}
      - {series: 'paxos_configuration_number{job="paxos",cluster="demo",node="n3",host="h-n3"}', values: '0x60'}
      - {series: 'paxos_is_leader{job="paxos",cluster="demo",node="n3",host="h-n3"}', values: '0x60'}
      - {series: 'paxos_chosen_slot{job="paxos",cluster="demo",node="n3",host="h-n3"}', values: '10+10x60'}
      - {series: 'paxos_journal_sync_duration_seconds_bucket{job="paxos",cluster="demo",node="n1",host="h-n1",le="0.0016"}', values: '0+98x60'}
      - {series: 'paxos_journal_sync_duration_seconds_bucket{job="paxos",cluster="demo",node="n1",host="h-n1",le="0.4096"}', values: '0+98x60'}
      - {series: 'paxos_journal_sync_duration_seconds_bucket{job="paxos",cluster="demo",node="n1",host="h-n1",le="1.6384"}', values: '0+100x60'}
      - {series: 'paxos_journal_sync_duration_seconds_bucket{job="paxos",cluster="demo",node="n1",host="h-n1",le="+Inf"}', values: '0+100x60'}
    alert_rule_test:
      - alertname: PaxosSyncSlow
        eval_time: 12m
        exp_alerts:
          - exp_labels: {severity: warning, cluster: demo, node: n1}
            exp_annotations:
              summary: 'demo: p99 fsync latency on n1 is 1.024s'
              description: 'n1 has a slow disk. Writes slow down only if the quorum depends on this disk. While an fsync takes longer than half a second, n1 accepts no writes. Look for other processes that use the disk. If n1 is the leader, run `paxosctl member lead`.'
              command: 'paxosctl check -n n1'
              runbook_url: 'monitoring/RUNBOOK.md#paxossyncslow'

  - name: 'PaxosSyncSlow stays silent for one slow fsync in a thousand'
    interval: 15s
    input_series:
      - {series: 'up{job="paxos",cluster="demo",node="n1",host="h-n1"}', values: '1x60'}
      - {series: 'paxos_voters{job="paxos",cluster="demo",node="n1",host="h-n1"}', values: '3x60'}
      - {series: 'paxos_is_voter{job="paxos",cluster="demo",node="n1",host="h-n1"}', values: '1x60'}
      - {series: 'paxos_configuration_number{job="paxos",cluster="demo",node="n1",host="h-n1"}', values: '0x60'}
      - {series: 'paxos_is_leader{job="paxos",cluster="demo",node="n1",host="h-n1"}', values: '0x60'}
      - {series: 'paxos_chosen_slot{job="paxos",cluster="demo",node="n1",host="h-n1"}', values: '10+10x60'}
      - {series: 'up{job="paxos",cluster="demo",node="n2",host="h-n2"}', values: '1x60'}
      - {series: 'paxos_voters{job="paxos",cluster="demo",node="n2",host="h-n2"}', values: '3x60'}
      - {series: 'paxos_is_voter{job="paxos",cluster="demo",node="n2",host="h-n2"}', values: '1x60'}
      - {series: 'paxos_configuration_number{job="paxos",cluster="demo",node="n2",host="h-n2"}', values: '0x60'}
      - {series: 'paxos_is_leader{job="paxos",cluster="demo",node="n2",host="h-n2"}', values: '1x60'}
      - {series: 'paxos_chosen_slot{job="paxos",cluster="demo",node="n2",host="h-n2"}', values: '10+10x60'}
      - {series: 'up{job="paxos",cluster="demo",node="n3",host="h-n3"}', values: '1x60'}
      - {series: 'paxos_voters{job="paxos",cluster="demo",node="n3",host="h-n3"}', values: '3x60'}
      - {series: 'paxos_is_voter{job="paxos",cluster="demo",node="n3",host="h-n3"}', values: '1x60'}
      - {series: 'paxos_configuration_number{job="paxos",cluster="demo",node="n3",host="h-n3"}', values: '0x60'}
      - {series: 'paxos_is_leader{job="paxos",cluster="demo",node="n3",host="h-n3"}', values: '0x60'}
      - {series: 'paxos_chosen_slot{job="paxos",cluster="demo",node="n3",host="h-n3"}', values: '10+10x60'}
      - {series: 'paxos_journal_sync_duration_seconds_bucket{job="paxos",cluster="demo",node="n1",host="h-n1",le="0.0016"}', values: '0+999x60'}
      - {series: 'paxos_journal_sync_duration_seconds_bucket{job="paxos",cluster="demo",node="n1",host="h-n1",le="0.4096"}', values: '0+999x60'}
      - {series: 'paxos_journal_sync_duration_seconds_bucket{job="paxos",cluster="demo",node="n1",host="h-n1",le="1.6384"}', values: '0+1000x60'}
      - {series: 'paxos_journal_sync_duration_seconds_bucket{job="paxos",cluster="demo",node="n1",host="h-n1",le="+Inf"}', values: '0+1000x60'}
    alert_rule_test:
      - alertname: PaxosSyncSlow
        eval_time: 12m
        exp_alerts: []

  - name: 'PaxosCommitSlow fires when two commits in a hundred are slow'
    interval: 15s
    input_series:
      - {series: 'up{job="paxos",cluster="demo",node="n1",host="h-n1"}', values: '1x60'}
      - {series: 'paxos_voters{job="paxos",cluster="demo",node="n1",host="h-n1"}', values: '3x60'}
      - {series: 'paxos_is_voter{job="paxos",cluster="demo",node="n1",host="h-n1"}', values: '1x60'}
      - {series: 'paxos_configuration_number{job="paxos",cluster="demo",node="n1",host="h-n1"}', values: '0x60'}
      - {series: 'paxos_is_leader{job="paxos",cluster="demo",node="n1",host="h-n1"}', values: '0x60'}
      - {series: 'paxos_chosen_slot{job="paxos",cluster="demo",node="n1",host="h-n1"}', values: '10+10x60'}
      - {series: 'up{job="paxos",cluster="demo",node="n2",host="h-n2"}', values: '1x60'}
      - {series: 'paxos_voters{job="paxos",cluster="demo",node="n2",host="h-n2"}', values: '3x60'}
      - {series: 'paxos_is_voter{job="paxos",cluster="demo",node="n2",host="h-n2"}', values: '1x60'}
      - {series: 'paxos_configuration_number{job="paxos",cluster="demo",node="n2",host="h-n2"}', values: '0x60'}
      - {series: 'paxos_is_leader{job="paxos",cluster="demo",node="n2",host="h-n2"}', values: '1x60'}
      - {series: 'paxos_chosen_slot{job="paxos",cluster="demo",node="n2",host="h-n2"}', values: '10+10x60'}
      - {series: 'up{job="paxos",cluster="demo",node="n3",host="h-n3"}', values: '1x60'}
      - {series: 'paxos_voters{job="paxos",cluster="demo",node="n3",host="h-n3"}', values: '3x60'}
      - {series: 'paxos_is_voter{job="paxos",cluster="demo",node="n3",host="h-n3"}', values: '1x60'}
      - {series: 'paxos_configuration_number{job="paxos",cluster="demo",node="n3",host="h-n3"}', values: '0x60'}
      - {series: 'paxos_is_leader{job="paxos",cluster="demo",node="n3",host="h-n3"}', values: '0x60'}
      - {series: 'paxos_chosen_slot{job="paxos",cluster="demo",node="n3",host="h-n3"}', values: '10+10x60'}
      - {series: 'paxos_commit_duration_seconds_bucket{job="paxos",cluster="demo",node="n2",host="h-n2",le="0.0016"}', values: '0+98x60'}
      - {series: 'paxos_commit_duration_seconds_bucket{job="paxos",cluster="demo",node="n2",host="h-n2",le="0.4096"}', values: '0+98x60'}
      - {series: 'paxos_commit_duration_seconds_bucket{job="paxos",cluster="demo",node="n2",host="h-n2",le="1.6384"}', values: '0+100x60'}
      - {series: 'paxos_commit_duration_seconds_bucket{job="paxos",cluster="demo",node="n2",host="h-n2",le="+Inf"}', values: '0+100x60'}
    alert_rule_test:
      - alertname: PaxosCommitSlow
        eval_time: 12m
        exp_alerts:
          - exp_labels: {severity: warning, cluster: demo}
            exp_annotations:
              summary: 'demo: p99 commit latency is 1.024s'
              description: 'Writes are slow. Each write needs one round trip and an fsync on a quorum of nodes. The dashboard shows which of the two is slow.'
              command: 'paxosctl status'
              runbook_url: 'monitoring/RUNBOOK.md#paxoscommitslow'

  - name: 'PaxosCommitSlow stays silent for one slow commit in a thousand'
    interval: 15s
    input_series:
      - {series: 'up{job="paxos",cluster="demo",node="n1",host="h-n1"}', values: '1x60'}
      - {series: 'paxos_voters{job="paxos",cluster="demo",node="n1",host="h-n1"}', values: '3x60'}
      - {series: 'paxos_is_voter{job="paxos",cluster="demo",node="n1",host="h-n1"}', values: '1x60'}
      - {series: 'paxos_configuration_number{job="paxos",cluster="demo",node="n1",host="h-n1"}', values: '0x60'}
      - {series: 'paxos_is_leader{job="paxos",cluster="demo",node="n1",host="h-n1"}', values: '0x60'}
      - {series: 'paxos_chosen_slot{job="paxos",cluster="demo",node="n1",host="h-n1"}', values: '10+10x60'}
      - {series: 'up{job="paxos",cluster="demo",node="n2",host="h-n2"}', values: '1x60'}
      - {series: 'paxos_voters{job="paxos",cluster="demo",node="n2",host="h-n2"}', values: '3x60'}
      - {series: 'paxos_is_voter{job="paxos",cluster="demo",node="n2",host="h-n2"}', values: '1x60'}
      - {series: 'paxos_configuration_number{job="paxos",cluster="demo",node="n2",host="h-n2"}', values: '0x60'}
      - {series: 'paxos_is_leader{job="paxos",cluster="demo",node="n2",host="h-n2"}', values: '1x60'}
      - {series: 'paxos_chosen_slot{job="paxos",cluster="demo",node="n2",host="h-n2"}', values: '10+10x60'}
      - {series: 'up{job="paxos",cluster="demo",node="n3",host="h-n3"}', values: '1x60'}
      - {series: 'paxos_voters{job="paxos",cluster="demo",node="n3",host="h-n3"}', values: '3x60'}
      - {series: 'paxos_is_voter{job="paxos",cluster="demo",node="n3",host="h-n3"}', values: '1x60'}
      - {series: 'paxos_configuration_number{job="paxos",cluster="demo",node="n3",host="h-n3"}', values: '0x60'}
      - {series: 'paxos_is_leader{job="paxos",cluster="demo",node="n3",host="h-n3"}', values: '0x60'}
      - {series: 'paxos_chosen_slot{job="paxos",cluster="demo",node="n3",host="h-n3"}', values: '10+10x60'}
      - {series: 'paxos_commit_duration_seconds_bucket{job="paxos",cluster="demo",node="n2",host="h-n2",le="0.0016"}', values: '0+999x60'}
      - {series: 'paxos_commit_duration_seconds_bucket{job="paxos",cluster="demo",node="n2",host="h-n2",le="0.4096"}', values: '0+999x60'}
      - {series: 'paxos_commit_duration_seconds_bucket{job="paxos",cluster="demo",node="n2",host="h-n2",le="1.6384"}', values: '0+1000x60'}
      - {series: 'paxos_commit_duration_seconds_bucket{job="paxos",cluster="demo",node="n2",host="h-n2",le="+Inf"}', values: '0+1000x60'}
    alert_rule_test:
      - alertname: PaxosCommitSlow
        eval_time: 12m
        exp_alerts: []

  - name: 'PaxosPeerSlow fires for the pair whose round trips are slow'
    interval: 15s
    input_series:
      - {series: 'up{job="paxos",cluster="demo",node="n1",host="h-n1"}', values: '1x60'}
      - {series: 'paxos_voters{job="paxos",cluster="demo",node="n1",host="h-n1"}', values: '3x60'}
      - {series: 'paxos_is_voter{job="paxos",cluster="demo",node="n1",host="h-n1"}', values: '1x60'}
      - {series: 'paxos_configuration_number{job="paxos",cluster="demo",node="n1",host="h-n1"}', values: '0x60'}
      - {series: 'paxos_is_leader{job="paxos",cluster="demo",node="n1",host="h-n1"}', values: '0x60'}
      - {series: 'paxos_chosen_slot{job="paxos",cluster="demo",node="n1",host="h-n1"}', values: '10+10x60'}
      - {series: 'up{job="paxos",cluster="demo",node="n2",host="h-n2"}', values: '1x60'}
      - {series: 'paxos_voters{job="paxos",cluster="demo",node="n2",host="h-n2"}', values: '3x60'}
      - {series: 'paxos_is_voter{job="paxos",cluster="demo",node="n2",host="h-n2"}', values: '1x60'}
      - {series: 'paxos_configuration_number{job="paxos",cluster="demo",node="n2",host="h-n2"}', values: '0x60'}
      - {series: 'paxos_is_leader{job="paxos",cluster="demo",node="n2",host="h-n2"}', values: '1x60'}
      - {series: 'paxos_chosen_slot{job="paxos",cluster="demo",node="n2",host="h-n2"}', values: '10+10x60'}
      - {series: 'up{job="paxos",cluster="demo",node="n3",host="h-n3"}', values: '1x60'}
      - {series: 'paxos_voters{job="paxos",cluster="demo",node="n3",host="h-n3"}', values: '3x60'}
      - {series: 'paxos_is_voter{job="paxos",cluster="demo",node="n3",host="h-n3"}', values: '1x60'}
      - {series: 'paxos_configuration_number{job="paxos",cluster="demo",node="n3",host="h-n3"}', values: '0x60'}
      - {series: 'paxos_is_leader{job="paxos",cluster="demo",node="n3",host="h-n3"}', values: '0x60'}
      - {series: 'paxos_chosen_slot{job="paxos",cluster="demo",node="n3",host="h-n3"}', values: '10+10x60'}
      - {series: 'paxos_peer_round_trip_seconds_bucket{job="paxos",cluster="demo",node="n2",host="h-n2",peer="n3",le="0.0016"}', values: '0+98x60'}
      - {series: 'paxos_peer_round_trip_seconds_bucket{job="paxos",cluster="demo",node="n2",host="h-n2",peer="n3",le="0.4096"}', values: '0+98x60'}
      - {series: 'paxos_peer_round_trip_seconds_bucket{job="paxos",cluster="demo",node="n2",host="h-n2",peer="n3",le="1.6384"}', values: '0+100x60'}
      - {series: 'paxos_peer_round_trip_seconds_bucket{job="paxos",cluster="demo",node="n2",host="h-n2",peer="n3",le="+Inf"}', values: '0+100x60'}
      - {series: 'paxos_peer_round_trip_seconds_bucket{job="paxos",cluster="demo",node="n2",host="h-n2",peer="n1",le="0.0016"}', values: '0+100x60'}
      - {series: 'paxos_peer_round_trip_seconds_bucket{job="paxos",cluster="demo",node="n2",host="h-n2",peer="n1",le="0.4096"}', values: '0+100x60'}
      - {series: 'paxos_peer_round_trip_seconds_bucket{job="paxos",cluster="demo",node="n2",host="h-n2",peer="n1",le="1.6384"}', values: '0+100x60'}
      - {series: 'paxos_peer_round_trip_seconds_bucket{job="paxos",cluster="demo",node="n2",host="h-n2",peer="n1",le="+Inf"}', values: '0+100x60'}
    alert_rule_test:
      - alertname: PaxosPeerSlow
        eval_time: 12m
        exp_alerts:
          - exp_labels: {severity: warning, cluster: demo, node: n2, peer: n3}
            exp_annotations:
              summary: 'demo: p99 round-trip time from n2 to n3 is 1.024s'
              description: 'Writes slow down if the quorum depends on this connection. Either the network or one of the two nodes is slow. If a node has slow round trips to all its peers, check that node, not the network.'
              command: 'paxosctl check -n n2'
              runbook_url: 'monitoring/RUNBOOK.md#paxospeerslow'

  - name: 'PaxosPeerSlow stays silent for one slow heartbeat in a thousand'
    interval: 15s
    input_series:
      - {series: 'up{job="paxos",cluster="demo",node="n1",host="h-n1"}', values: '1x60'}
      - {series: 'paxos_voters{job="paxos",cluster="demo",node="n1",host="h-n1"}', values: '3x60'}
      - {series: 'paxos_is_voter{job="paxos",cluster="demo",node="n1",host="h-n1"}', values: '1x60'}
      - {series: 'paxos_configuration_number{job="paxos",cluster="demo",node="n1",host="h-n1"}', values: '0x60'}
      - {series: 'paxos_is_leader{job="paxos",cluster="demo",node="n1",host="h-n1"}', values: '0x60'}
      - {series: 'paxos_chosen_slot{job="paxos",cluster="demo",node="n1",host="h-n1"}', values: '10+10x60'}
      - {series: 'up{job="paxos",cluster="demo",node="n2",host="h-n2"}', values: '1x60'}
      - {series: 'paxos_voters{job="paxos",cluster="demo",node="n2",host="h-n2"}', values: '3x60'}
      - {series: 'paxos_is_voter{job="paxos",cluster="demo",node="n2",host="h-n2"}', values: '1x60'}
      - {series: 'paxos_configuration_number{job="paxos",cluster="demo",node="n2",host="h-n2"}', values: '0x60'}
      - {series: 'paxos_is_leader{job="paxos",cluster="demo",node="n2",host="h-n2"}', values: '1x60'}
      - {series: 'paxos_chosen_slot{job="paxos",cluster="demo",node="n2",host="h-n2"}', values: '10+10x60'}
      - {series: 'up{job="paxos",cluster="demo",node="n3",host="h-n3"}', values: '1x60'}
      - {series: 'paxos_voters{job="paxos",cluster="demo",node="n3",host="h-n3"}', values: '3x60'}
      - {series: 'paxos_is_voter{job="paxos",cluster="demo",node="n3",host="h-n3"}', values: '1x60'}
      - {series: 'paxos_configuration_number{job="paxos",cluster="demo",node="n3",host="h-n3"}', values: '0x60'}
      - {series: 'paxos_is_leader{job="paxos",cluster="demo",node="n3",host="h-n3"}', values: '0x60'}
      - {series: 'paxos_chosen_slot{job="paxos",cluster="demo",node="n3",host="h-n3"}', values: '10+10x60'}
      - {series: 'paxos_peer_round_trip_seconds_bucket{job="paxos",cluster="demo",node="n2",host="h-n2",peer="n3",le="0.0016"}', values: '0+999x60'}
      - {series: 'paxos_peer_round_trip_seconds_bucket{job="paxos",cluster="demo",node="n2",host="h-n2",peer="n3",le="0.4096"}', values: '0+999x60'}
      - {series: 'paxos_peer_round_trip_seconds_bucket{job="paxos",cluster="demo",node="n2",host="h-n2",peer="n3",le="1.6384"}', values: '0+1000x60'}
      - {series: 'paxos_peer_round_trip_seconds_bucket{job="paxos",cluster="demo",node="n2",host="h-n2",peer="n3",le="+Inf"}', values: '0+1000x60'}
    alert_rule_test:
      - alertname: PaxosPeerSlow
        eval_time: 12m
        exp_alerts: []

  - name: 'PaxosClientErrors fires when one command in twenty fails because there is no leader'
    interval: 15s
    input_series:
      - {series: 'up{job="paxos",cluster="demo",node="n1",host="h-n1"}', values: '1x60'}
      - {series: 'paxos_voters{job="paxos",cluster="demo",node="n1",host="h-n1"}', values: '3x60'}
      - {series: 'paxos_is_voter{job="paxos",cluster="demo",node="n1",host="h-n1"}', values: '1x60'}
      - {series: 'paxos_configuration_number{job="paxos",cluster="demo",node="n1",host="h-n1"}', values: '0x60'}
      - {series: 'paxos_is_leader{job="paxos",cluster="demo",node="n1",host="h-n1"}', values: '0x60'}
      - {series: 'paxos_chosen_slot{job="paxos",cluster="demo",node="n1",host="h-n1"}', values: '10+10x60'}
      - {series: 'up{job="paxos",cluster="demo",node="n2",host="h-n2"}', values: '1x60'}
      - {series: 'paxos_voters{job="paxos",cluster="demo",node="n2",host="h-n2"}', values: '3x60'}
      - {series: 'paxos_is_voter{job="paxos",cluster="demo",node="n2",host="h-n2"}', values: '1x60'}
      - {series: 'paxos_configuration_number{job="paxos",cluster="demo",node="n2",host="h-n2"}', values: '0x60'}
      - {series: 'paxos_is_leader{job="paxos",cluster="demo",node="n2",host="h-n2"}', values: '1x60'}
      - {series: 'paxos_chosen_slot{job="paxos",cluster="demo",node="n2",host="h-n2"}', values: '10+10x60'}
      - {series: 'up{job="paxos",cluster="demo",node="n3",host="h-n3"}', values: '1x60'}
      - {series: 'paxos_voters{job="paxos",cluster="demo",node="n3",host="h-n3"}', values: '3x60'}
      - {series: 'paxos_is_voter{job="paxos",cluster="demo",node="n3",host="h-n3"}', values: '1x60'}
      - {series: 'paxos_configuration_number{job="paxos",cluster="demo",node="n3",host="h-n3"}', values: '0x60'}
      - {series: 'paxos_is_leader{job="paxos",cluster="demo",node="n3",host="h-n3"}', values: '0x60'}
      - {series: 'paxos_chosen_slot{job="paxos",cluster="demo",node="n3",host="h-n3"}', values: '10+10x60'}
      - {series: 'paxos_client_requests_total{job="paxos",cluster="demo",node="n2",host="h-n2",op="write",code="ok"}', values: '0+95x60'}
      - {series: 'paxos_client_requests_total{job="paxos",cluster="demo",node="n2",host="h-n2",op="read",code="clusterdown"}', values: '0+5x60'}
    alert_rule_test:
      - alertname: PaxosClientErrors
        eval_time: 10m
        exp_alerts:
          - exp_labels: {severity: critical, cluster: demo, node: n2}
            exp_annotations:
              summary: 'demo: 5% of the commands on n2 are failing'
              description: 'Clients are getting errors because this node is partitioned, far behind or overloaded. Invalid commands are not counted. The dashboard shows the error codes, and the runbook explains them.'
              command: 'paxosctl status'
              runbook_url: 'monitoring/RUNBOOK.md#paxosclienterrors'

  - name: 'PaxosClientErrors stays silent for redirected and invalid commands'
    interval: 15s
    input_series:
      - {series: 'up{job="paxos",cluster="demo",node="n1",host="h-n1"}', values: '1x60'}
      - {series: 'paxos_voters{job="paxos",cluster="demo",node="n1",host="h-n1"}', values: '3x60'}
      - {series: 'paxos_is_voter{job="paxos",cluster="demo",node="n1",host="h-n1"}', values: '1x60'}
      - {series: 'paxos_configuration_number{job="paxos",cluster="demo",node="n1",host="h-n1"}', values: '0x60'}
      - {series: 'paxos_is_leader{job="paxos",cluster="demo",node="n1",host="h-n1"}', values: '0x60'}
      - {series: 'paxos_chosen_slot{job="paxos",cluster="demo",node="n1",host="h-n1"}', values: '10+10x60'}
      - {series: 'up{job="paxos",cluster="demo",node="n2",host="h-n2"}', values: '1x60'}
      - {series: 'paxos_voters{job="paxos",cluster="demo",node="n2",host="h-n2"}', values: '3x60'}
      - {series: 'paxos_is_voter{job="paxos",cluster="demo",node="n2",host="h-n2"}', values: '1x60'}
      - {series: 'paxos_configuration_number{job="paxos",cluster="demo",node="n2",host="h-n2"}', values: '0x60'}
      - {series: 'paxos_is_leader{job="paxos",cluster="demo",node="n2",host="h-n2"}', values: '1x60'}
      - {series: 'paxos_chosen_slot{job="paxos",cluster="demo",node="n2",host="h-n2"}', values: '10+10x60'}
      - {series: 'up{job="paxos",cluster="demo",node="n3",host="h-n3"}', values: '1x60'}
      - {series: 'paxos_voters{job="paxos",cluster="demo",node="n3",host="h-n3"}', values: '3x60'}
      - {series: 'paxos_is_voter{job="paxos",cluster="demo",node="n3",host="h-n3"}', values: '1x60'}
      - {series: 'paxos_configuration_number{job="paxos",cluster="demo",node="n3",host="h-n3"}', values: '0x60'}
      - {series: 'paxos_is_leader{job="paxos",cluster="demo",node="n3",host="h-n3"}', values: '0x60'}
      - {series: 'paxos_chosen_slot{job="paxos",cluster="demo",node="n3",host="h-n3"}', values: '10+10x60'}
      - {series: 'paxos_client_requests_total{job="paxos",cluster="demo",node="n2",host="h-n2",op="write",code="ok"}', values: '0+100x60'}
      - {series: 'paxos_client_requests_total{job="paxos",cluster="demo",node="n2",host="h-n2",op="write",code="moved"}', values: '0+500x60'}
      - {series: 'paxos_client_requests_total{job="paxos",cluster="demo",node="n2",host="h-n2",op="write",code="wrongtype"}', values: '0+50x60'}
      - {series: 'paxos_client_requests_total{job="paxos",cluster="demo",node="n2",host="h-n2",op="write",code="error"}', values: '0+50x60'}
      - {series: 'paxos_client_requests_total{job="paxos",cluster="demo",node="n2",host="h-n2",op="write",code="clusterdown"}', values: '0x60'}
      - {series: 'paxos_client_requests_total{job="paxos",cluster="demo",node="n2",host="h-n2",op="invalid",code="noauth"}', values: '0+50x60'}
    alert_rule_test:
      - alertname: PaxosClientErrors
        eval_time: 10m
        exp_alerts: []
