# Alerts about followers and the replicated log.
# `tests/rules.rs` adds the rules that this file names.
evaluation_interval: 15s
tests:
  - name: 'PaxosFollowerLagging fires for the follower whose lag the leader reports'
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
      - {series: 'paxos_replication_lag_slots{job="paxos",cluster="demo",node="n2",host="h-n2",peer="n3"}', values: '5000x60'}
      - {series: 'paxos_replication_lag_seconds{job="paxos",cluster="demo",node="n2",host="h-n2",peer="n3"}', values: '30x60'}
      - {series: 'paxos_replication_lag_slots{job="paxos",cluster="demo",node="n2",host="h-n2",peer="n1"}', values: '3x60'}
      - {series: 'paxos_replication_lag_seconds{job="paxos",cluster="demo",node="n2",host="h-n2",peer="n1"}', values: '0.01x60'}
    alert_rule_test:
      - alertname: PaxosFollowerLagging
        eval_time: 3m
        exp_alerts:
          - exp_labels: {severity: warning, cluster: demo, node: n3}
            exp_annotations:
              summary: 'demo: n3 is 5k slots behind'
              description: 'Clients of n3 block or get errors, and n3 provides no redundancy until it catches up. If the lag is not shrinking, check its disk and its network link to the leader.'
              command: 'paxosctl status'
              runbook_url: 'monitoring/RUNBOOK.md#paxosfollowerlagging'

  - name: 'PaxosFollowerLagging stays silent under heavy write load, when many slots take little time'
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
      - {series: 'paxos_replication_lag_slots{job="paxos",cluster="demo",node="n2",host="h-n2",peer="n3"}', values: '5000x60'}
      - {series: 'paxos_replication_lag_seconds{job="paxos",cluster="demo",node="n2",host="h-n2",peer="n3"}', values: '0.1x60'}
    alert_rule_test:
      - alertname: PaxosFollowerLagging
        eval_time: 3m
        exp_alerts: []

  - name: 'PaxosFollowerLagging ignores the lag that a previous leader reports'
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
      - {series: 'paxos_replication_lag_slots{job="paxos",cluster="demo",node="n1",host="h-n1",peer="n3"}', values: '5000x60'}
      - {series: 'paxos_replication_lag_seconds{job="paxos",cluster="demo",node="n1",host="h-n1",peer="n3"}', values: '30x60'}
    alert_rule_test:
      - alertname: PaxosFollowerLagging
        eval_time: 3m
        exp_alerts: []

  - name: 'PaxosFollowerStuck fires when a running follower stops acknowledging slots'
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
      - {series: 'paxos_replication_lag_slots{job="paxos",cluster="demo",node="n2",host="h-n2",peer="n3"}', values: '10+10x60'}
      - {series: 'paxos_peer_acked_slot{job="paxos",cluster="demo",node="n2",host="h-n2",peer="n3"}', values: '500x60'}
    alert_rule_test:
      - alertname: PaxosFollowerStuck
        eval_time: 6m
        exp_alerts:
          - exp_labels: {severity: warning, cluster: demo, node: n3}
            exp_annotations:
              summary: 'demo: n3 is up but is not catching up'
              description: 'n3 is 250 slots behind and has not acknowledged any for minutes. Its clients block or get errors, and it provides no redundancy. `paxosctl logs -n n3` shows the reason.'
              command: 'paxosctl logs -n n3 --since 15m'
              runbook_url: 'monitoring/RUNBOOK.md#paxosfollowerstuck'

  - name: 'PaxosFollowerStuck stays silent while it catches up, and for a node that is down'
    interval: 15s
    input_series:
      - {series: 'up{job="paxos",cluster="demo",node="n1",host="h-n1"}', values: '0x60'}
      - {series: 'paxos_voters{job="paxos",cluster="demo",node="n1",host="h-n1"}', values: '_x60'}
      - {series: 'paxos_is_voter{job="paxos",cluster="demo",node="n1",host="h-n1"}', values: '_x60'}
      - {series: 'paxos_configuration_number{job="paxos",cluster="demo",node="n1",host="h-n1"}', values: '_x60'}
      - {series: 'paxos_is_leader{job="paxos",cluster="demo",node="n1",host="h-n1"}', values: '_x60'}
      - {series: 'paxos_chosen_slot{job="paxos",cluster="demo",node="n1",host="h-n1"}', values: '_x60'}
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
      - {series: 'paxos_replication_lag_slots{job="paxos",cluster="demo",node="n2",host="h-n2",peer="n3"}', values: '5000-10x60'}
      - {series: 'paxos_peer_acked_slot{job="paxos",cluster="demo",node="n2",host="h-n2",peer="n3"}', values: '500+40x60'}
      - {series: 'paxos_replication_lag_slots{job="paxos",cluster="demo",node="n2",host="h-n2",peer="n1"}', values: '10+10x60'}
      - {series: 'paxos_peer_acked_slot{job="paxos",cluster="demo",node="n2",host="h-n2",peer="n1"}', values: '500x60'}
    alert_rule_test:
      - alertname: PaxosFollowerStuck
        eval_time: 6m
        exp_alerts: []

  - name: 'PaxosChosenStalled fires when proposals are waiting, but no slot is chosen'
    interval: 15s
    input_series:
      - {series: 'up{job="paxos",cluster="demo",node="n1",host="h-n1"}', values: '1x60'}
      - {series: 'paxos_voters{job="paxos",cluster="demo",node="n1",host="h-n1"}', values: '3x60'}
      - {series: 'paxos_is_voter{job="paxos",cluster="demo",node="n1",host="h-n1"}', values: '1x60'}
      - {series: 'paxos_configuration_number{job="paxos",cluster="demo",node="n1",host="h-n1"}', values: '0x60'}
      - {series: 'paxos_is_leader{job="paxos",cluster="demo",node="n1",host="h-n1"}', values: '0x60'}
      - {series: 'up{job="paxos",cluster="demo",node="n2",host="h-n2"}', values: '1x60'}
      - {series: 'paxos_voters{job="paxos",cluster="demo",node="n2",host="h-n2"}', values: '3x60'}
      - {series: 'paxos_is_voter{job="paxos",cluster="demo",node="n2",host="h-n2"}', values: '1x60'}
      - {series: 'paxos_configuration_number{job="paxos",cluster="demo",node="n2",host="h-n2"}', values: '0x60'}
      - {series: 'paxos_is_leader{job="paxos",cluster="demo",node="n2",host="h-n2"}', values: '1x60'}
      - {series: 'up{job="paxos",cluster="demo",node="n3",host="h-n3"}', values: '1x60'}
      - {series: 'paxos_voters{job="paxos",cluster="demo",node="n3",host="h-n3"}', values: '3x60'}
      - {series: 'paxos_is_voter{job="paxos",cluster="demo",node="n3",host="h-n3"}', values: '1x60'}
      - {series: 'paxos_configuration_number{job="paxos",cluster="demo",node="n3",host="h-n3"}', values: '0x60'}
      - {series: 'paxos_is_leader{job="paxos",cluster="demo",node="n3",host="h-n3"}', values: '0x60'}
      - {series: 'paxos_proposals_pending{job="paxos",cluster="demo",node="n2",host="h-n2"}', values: '17x60'}
      - {series: 'paxos_chosen_slot{job="paxos",cluster="demo",node="n1",host="h-n1"}', values: '900x60'}
      - {series: 'paxos_chosen_slot{job="paxos",cluster="demo",node="n2",host="h-n2"}', values: '900x60'}
      - {series: 'paxos_chosen_slot{job="paxos",cluster="demo",node="n3",host="h-n3"}', values: '900x60'}
    alert_rule_test:
      - alertname: PaxosChosenStalled
        eval_time: 4m
        exp_alerts:
          - exp_labels: {severity: critical, outage: PaxosChosenStalled, cluster: demo}
            exp_annotations:
              summary: 'demo: writes are pending, but no slots are being chosen'
              description: 'No slot has been chosen (committed) for 30 s. Writes block and then fail. Check the leader''s disk and its connections to the other nodes.'
              command: 'paxosctl status'
              runbook_url: 'monitoring/RUNBOOK.md#paxoschosenstalled'

  # 30 s is the longest `scrape_interval` that does not cause an inventory warning.
  - name: 'PaxosChosenStalled fires with only two samples per minute'
    interval: 30s
    input_series:
      - {series: 'up{job="paxos",cluster="demo",node="n2"}', values: '1x60'}
      - {series: 'paxos_proposals_pending{job="paxos",cluster="demo",node="n2",host="h-n2"}', values: '17x10'}
      - {series: 'paxos_chosen_slot{job="paxos",cluster="demo",node="n2",host="h-n2"}', values: '900x10'}
    alert_rule_test:
      - alertname: PaxosChosenStalled
        eval_time: 4m
        exp_alerts:
          - exp_labels: {severity: critical, outage: PaxosChosenStalled, cluster: demo}
            exp_annotations:
              summary: 'demo: writes are pending, but no slots are being chosen'
              description: 'No slot has been chosen (committed) for 30 s. Writes block and then fail. Check the leader''s disk and its connections to the other nodes.'
              command: 'paxosctl status'
              runbook_url: 'monitoring/RUNBOOK.md#paxoschosenstalled'

  - name: 'PaxosChosenStalled stays silent when idle'
    interval: 15s
    input_series:
      - {series: 'up{job="paxos",cluster="demo",node="n1",host="h-n1"}', values: '1x60'}
      - {series: 'paxos_voters{job="paxos",cluster="demo",node="n1",host="h-n1"}', values: '3x60'}
      - {series: 'paxos_is_voter{job="paxos",cluster="demo",node="n1",host="h-n1"}', values: '1x60'}
      - {series: 'paxos_configuration_number{job="paxos",cluster="demo",node="n1",host="h-n1"}', values: '0x60'}
      - {series: 'paxos_is_leader{job="paxos",cluster="demo",node="n1",host="h-n1"}', values: '0x60'}
      - {series: 'up{job="paxos",cluster="demo",node="n2",host="h-n2"}', values: '1x60'}
      - {series: 'paxos_voters{job="paxos",cluster="demo",node="n2",host="h-n2"}', values: '3x60'}
      - {series: 'paxos_is_voter{job="paxos",cluster="demo",node="n2",host="h-n2"}', values: '1x60'}
      - {series: 'paxos_configuration_number{job="paxos",cluster="demo",node="n2",host="h-n2"}', values: '0x60'}
      - {series: 'paxos_is_leader{job="paxos",cluster="demo",node="n2",host="h-n2"}', values: '1x60'}
      - {series: 'up{job="paxos",cluster="demo",node="n3",host="h-n3"}', values: '1x60'}
      - {series: 'paxos_voters{job="paxos",cluster="demo",node="n3",host="h-n3"}', values: '3x60'}
      - {series: 'paxos_is_voter{job="paxos",cluster="demo",node="n3",host="h-n3"}', values: '1x60'}
      - {series: 'paxos_configuration_number{job="paxos",cluster="demo",node="n3",host="h-n3"}', values: '0x60'}
      - {series: 'paxos_is_leader{job="paxos",cluster="demo",node="n3",host="h-n3"}', values: '0x60'}
      - {series: 'paxos_proposals_pending{job="paxos",cluster="demo",node="n2",host="h-n2"}', values: '0x60'}
      - {series: 'paxos_chosen_slot{job="paxos",cluster="demo",node="n1",host="h-n1"}', values: '900x60'}
      - {series: 'paxos_chosen_slot{job="paxos",cluster="demo",node="n2",host="h-n2"}', values: '900x60'}
      - {series: 'paxos_chosen_slot{job="paxos",cluster="demo",node="n3",host="h-n3"}', values: '900x60'}
    alert_rule_test:
      - alertname: PaxosChosenStalled
        eval_time: 4m
        exp_alerts: []

  - name: 'PaxosChosenStalled stays silent under load'
    interval: 15s
    input_series:
      - {series: 'up{job="paxos",cluster="demo",node="n1",host="h-n1"}', values: '1x60'}
      - {series: 'paxos_voters{job="paxos",cluster="demo",node="n1",host="h-n1"}', values: '3x60'}
      - {series: 'paxos_is_voter{job="paxos",cluster="demo",node="n1",host="h-n1"}', values: '1x60'}
      - {series: 'paxos_configuration_number{job="paxos",cluster="demo",node="n1",host="h-n1"}', values: '0x60'}
      - {series: 'paxos_is_leader{job="paxos",cluster="demo",node="n1",host="h-n1"}', values: '0x60'}
      - {series: 'up{job="paxos",cluster="demo",node="n2",host="h-n2"}', values: '1x60'}
      - {series: 'paxos_voters{job="paxos",cluster="demo",node="n2",host="h-n2"}', values: '3x60'}
      - {series: 'paxos_is_voter{job="paxos",cluster="demo",node="n2",host="h-n2"}', values: '1x60'}
      - {series: 'paxos_configuration_number{job="paxos",cluster="demo",node="n2",host="h-n2"}', values: '0x60'}
      - {series: 'paxos_is_leader{job="paxos",cluster="demo",node="n2",host="h-n2"}', values: '1x60'}
      - {series: 'up{job="paxos",cluster="demo",node="n3",host="h-n3"}', values: '1x60'}
      - {series: 'paxos_voters{job="paxos",cluster="demo",node="n3",host="h-n3"}', values: '3x60'}
      - {series: 'paxos_is_voter{job="paxos",cluster="demo",node="n3",host="h-n3"}', values: '1x60'}
      - {series: 'paxos_configuration_number{job="paxos",cluster="demo",node="n3",host="h-n3"}', values: '0x60'}
      - {series: 'paxos_is_leader{job="paxos",cluster="demo",node="n3",host="h-n3"}', values: '0x60'}
      - {series: 'paxos_proposals_pending{job="paxos",cluster="demo",node="n2",host="h-n2"}', values: '17x60'}
      - {series: 'paxos_chosen_slot{job="paxos",cluster="demo",node="n1",host="h-n1"}', values: '900+100x60'}
      - {series: 'paxos_chosen_slot{job="paxos",cluster="demo",node="n2",host="h-n2"}', values: '900+100x60'}
      - {series: 'paxos_chosen_slot{job="paxos",cluster="demo",node="n3",host="h-n3"}', values: '900+100x60'}
    alert_rule_test:
      - alertname: PaxosChosenStalled
        eval_time: 4m
        exp_alerts: []

  - name: 'PaxosLogHoles fires when holes remain in the log'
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
      - {series: 'paxos_log_holes{job="paxos",cluster="demo",node="n1",host="h-n1"}', values: '3x60'}
    alert_rule_test:
      - alertname: PaxosLogHoles
        eval_time: 4m
        exp_alerts:
          - exp_labels: {severity: warning, cluster: demo, node: n1}
            exp_annotations:
              summary: 'demo: n1 is missing 3 slots in the middle of its log'
              description: 'n1 cannot apply later slots until it receives the missing ones. Its clients block; other clients are not affected. `paxosctl logs -n n1` shows the reason.'
              command: 'paxosctl logs -n n1 --since 15m'
              runbook_url: 'monitoring/RUNBOOK.md#paxoslogholes'

  - name: 'PaxosLogHoles stays silent for holes that are filled soon'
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
      - {series: 'paxos_log_holes{job="paxos",cluster="demo",node="n1",host="h-n1"}', values: '3 0 5 2 0 1 0 2 0 1 0 3 0 2 0 4 0 1 0'}
    alert_rule_test:
      - alertname: PaxosLogHoles
        eval_time: 4m
        exp_alerts: []

  - name: 'PaxosWritersSlowed fires while the leader throttles writers for a follower'
    interval: 1m
    input_series:
      - {series: 'up{job="paxos",cluster="demo",node="n1"}', values: '1x60'}
      - {series: 'up{job="paxos",cluster="demo",node="n2"}', values: '1x60'}
      - {series: 'paxos_is_leader{job="paxos",cluster="demo",node="n1",host="h-n1"}', values: '0x60'}
      - {series: 'paxos_is_leader{job="paxos",cluster="demo",node="n2",host="h-n2"}', values: '1x60'}
      - {series: 'paxos_replication_lag_slots{job="paxos",cluster="demo",node="n2",host="h-n2",peer="n1"}', values: '0x60'}
      - {series: 'paxos_replication_lag_slots{job="paxos",cluster="demo",node="n2",host="h-n2",peer="n3"}', values: '120000x60'}
      - {series: 'paxos_writers_slowed{job="paxos",cluster="demo",node="n2",host="h-n2",peer="n1"}', values: '0x60'}
      - {series: 'paxos_writers_slowed{job="paxos",cluster="demo",node="n2",host="h-n2",peer="n3"}', values: '1x60'}
    alert_rule_test:
      - alertname: PaxosWritersSlowed
        eval_time: 5m
        exp_alerts:
          - exp_labels: {severity: warning, cluster: demo, node: n3}
            exp_annotations:
              summary: 'demo: writes are throttled because n3 is 120k slots behind'
              description: 'Writes are slower; reads are not affected. Clients are writing faster than n3 can receive, so it would never catch up if the leader did not throttle them. Check its disk and its network link to the leader.'
              command: 'paxosctl status'
              runbook_url: 'monitoring/RUNBOOK.md#paxoswritersslowed'

  - name: 'PaxosWritersSlowed stays silent if writers are throttled only briefly'
    interval: 1m
    input_series:
      - {series: 'up{job="paxos",cluster="demo",node="n1"}', values: '1x60'}
      - {series: 'up{job="paxos",cluster="demo",node="n2"}', values: '1x60'}
      - {series: 'paxos_is_leader{job="paxos",cluster="demo",node="n1",host="h-n1"}', values: '0x60'}
      - {series: 'paxos_is_leader{job="paxos",cluster="demo",node="n2",host="h-n2"}', values: '1x60'}
      - {series: 'paxos_replication_lag_slots{job="paxos",cluster="demo",node="n2",host="h-n2",peer="n1"}', values: '0x60'}
      - {series: 'paxos_replication_lag_slots{job="paxos",cluster="demo",node="n2",host="h-n2",peer="n3"}', values: '120000x60'}
      - {series: 'paxos_writers_slowed{job="paxos",cluster="demo",node="n2",host="h-n2",peer="n1"}', values: '0x60'}
      - {series: 'paxos_writers_slowed{job="paxos",cluster="demo",node="n2",host="h-n2",peer="n3"}', values: '0x4 1 0x50'}
    alert_rule_test:
      - alertname: PaxosWritersSlowed
        eval_time: 5m
        exp_alerts: []

  - name: 'PaxosWritersSlowed stays silent for a lagging follower if no writer is throttled'
    interval: 1m
    input_series:
      - {series: 'up{job="paxos",cluster="demo",node="n1"}', values: '1x60'}
      - {series: 'up{job="paxos",cluster="demo",node="n2"}', values: '1x60'}
      - {series: 'paxos_is_leader{job="paxos",cluster="demo",node="n1",host="h-n1"}', values: '0x60'}
      - {series: 'paxos_is_leader{job="paxos",cluster="demo",node="n2",host="h-n2"}', values: '1x60'}
      - {series: 'paxos_replication_lag_slots{job="paxos",cluster="demo",node="n2",host="h-n2",peer="n1"}', values: '0x60'}
      - {series: 'paxos_replication_lag_slots{job="paxos",cluster="demo",node="n2",host="h-n2",peer="n3"}', values: '120000x60'}
      - {series: 'paxos_writers_slowed{job="paxos",cluster="demo",node="n2",host="h-n2",peer="n1"}', values: '0x60'}
      - {series: 'paxos_writers_slowed{job="paxos",cluster="demo",node="n2",host="h-n2",peer="n3"}', values: '0x60'}
    alert_rule_test:
      - alertname: PaxosWritersSlowed
        eval_time: 5m
        exp_alerts: []

  - name: 'PaxosWritersSlowed stays silent if only a previous leader reports throttled writers'
    interval: 1m
    input_series:
      - {series: 'up{job="paxos",cluster="demo",node="n1"}', values: '1x60'}
      - {series: 'up{job="paxos",cluster="demo",node="n2"}', values: '1x60'}
      - {series: 'paxos_is_leader{job="paxos",cluster="demo",node="n1",host="h-n1"}', values: '0x60'}
      - {series: 'paxos_is_leader{job="paxos",cluster="demo",node="n2",host="h-n2"}', values: '0x60'}
      - {series: 'paxos_replication_lag_slots{job="paxos",cluster="demo",node="n2",host="h-n2",peer="n1"}', values: '0x60'}
      - {series: 'paxos_replication_lag_slots{job="paxos",cluster="demo",node="n2",host="h-n2",peer="n3"}', values: '120000x60'}
      - {series: 'paxos_writers_slowed{job="paxos",cluster="demo",node="n2",host="h-n2",peer="n1"}', values: '0x60'}
      - {series: 'paxos_writers_slowed{job="paxos",cluster="demo",node="n2",host="h-n2",peer="n3"}', values: '1x60'}
    alert_rule_test:
      - alertname: PaxosWritersSlowed
        eval_time: 5m
        exp_alerts: []

  - name: 'PaxosNodeFenced fires once for a node that two peers reject'
    interval: 1m
    input_series:
      - {series: 'paxos_peer_older_copy{job="paxos",cluster="demo",node="n2",host="h-n2",peer="n1"}', values: '1x60'}
      - {series: 'paxos_peer_older_copy{job="paxos",cluster="demo",node="n3",host="h-n3",peer="n1"}', values: '1x60'}
      - {series: 'paxos_peer_older_copy{job="paxos",cluster="demo",node="n2",host="h-n2",peer="n3"}', values: '0x60'}
      - {series: 'paxos_peer_refused{job="paxos",cluster="demo",node="n2",host="h-n2",peer="n1"}', values: '1x60'}
    alert_rule_test:
      - alertname: PaxosNodeFenced
        eval_time: 5m
        exp_alerts:
          - exp_labels: {severity: warning, cluster: demo, node: n1}
            exp_annotations:
              summary: 'demo: n1 is fenced and does not count toward the quorum'
              description: 'The data directory of n1 is stale: it is missing votes that the node has cast. Clients of the other nodes are not affected as long as those nodes form a quorum. A restart does not help. `paxosctl status` shows the command that rebuilds the node.'
              command: 'paxosctl status'
              runbook_url: 'monitoring/RUNBOOK.md#paxosnodefenced'
      - alertname: PaxosMemberRefused
        eval_time: 5m
        exp_alerts: []

  - name: 'PaxosNodeFenced stays silent after the rebuild'
    interval: 1m
    input_series:
      - {series: 'paxos_peer_older_copy{job="paxos",cluster="demo",node="n2",host="h-n2",peer="n1"}', values: '1x3 0x50'}
    alert_rule_test:
      - alertname: PaxosNodeFenced
        eval_time: 5m
        exp_alerts: []

  - name: 'PaxosMemberRefused fires for a member whose disk is a copy'
    interval: 1m
    input_series:
      - {series: 'paxos_peer_refused{job="paxos",cluster="demo",node="n2",host="h-n2",peer="n1"}', values: '1x60'}
      - {series: 'paxos_peer_refused{job="paxos",cluster="demo",node="n2",host="h-n2",peer="n3"}', values: '0x60'}
    alert_rule_test:
      - alertname: PaxosMemberRefused
        eval_time: 5m
        exp_alerts:
          - exp_labels: {severity: warning, cluster: demo, node: n2, peer: n1}
            exp_annotations:
              summary: 'demo: n2 and n1 reject each other''s connections'
              description: 'n2 or n1 is running twice, or its disk was restored from an old copy. Clients of the other nodes are not affected as long as those nodes form a quorum. `paxosctl status` shows which node is the copy.'
              command: 'paxosctl status'
              runbook_url: 'monitoring/RUNBOOK.md#paxosmemberrefused'

  - name: 'PaxosMemberRefused stays silent during a short restart'
    interval: 1m
    input_series:
      - {series: 'paxos_peer_refused{job="paxos",cluster="demo",node="n2",host="h-n2",peer="n1"}', values: '0x4 1 0x50'}
    alert_rule_test:
      - alertname: PaxosMemberRefused
        eval_time: 5m
        exp_alerts: []
