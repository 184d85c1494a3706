# Alerts about two leaders at the same time, and about frequent elections.
# `tests/rules.rs` adds the rules that this file names.
evaluation_interval: 15s
tests:
  - name: 'PaxosTwoLeaders fires when two nodes are leader in the same round'
    interval: 15s
    input_series:
      - {series: 'up{job="paxos",cluster="demo",node="n1",host="h-n1"}', values: '1x60'}
      - {series: 'paxos_voters{job="paxos",cluster="demo",node="n1",host="h-n1"}', values: '3x60'}
      - {series: 'paxos_is_voter{job="paxos",cluster="demo",node="n1",host="h-n1"}', values: '1x60'}
      - {series: 'paxos_configuration_number{job="paxos",cluster="demo",node="n1",host="h-n1"}', values: '0x60'}
      - {series: 'paxos_is_leader{job="paxos",cluster="demo",node="n1",host="h-n1"}', values: '1x60'}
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
      - {series: 'paxos_ballot_round{job="paxos",cluster="demo",node="n1",host="h-n1"}', values: '7x60'}
      - {series: 'paxos_ballot_round{job="paxos",cluster="demo",node="n2",host="h-n2"}', values: '7x60'}
      - {series: 'paxos_ballot_round{job="paxos",cluster="demo",node="n3",host="h-n3"}', values: '7x60'}
    alert_rule_test:
      - alertname: PaxosTwoLeaders
        eval_time: 2m
        exp_alerts:
          - exp_labels: {severity: warning, cluster: demo}
            exp_annotations:
              summary: 'demo: 2 nodes claim to be the leader'
              description: 'The leaders of demo are unaware of each other. Clients of some nodes may block or get errors. No data is lost, because only one leader can have a quorum. Look for a network link that works in only one direction.'
              command: 'paxosctl check'
              runbook_url: 'monitoring/RUNBOOK.md#paxostwoleaders'

  - name: 'PaxosTwoLeaders stays silent while an old leader from a lower round is still running'
    interval: 15s
    input_series:
      - {series: 'up{job="paxos",cluster="demo",node="n1",host="h-n1"}', values: '1x60'}
      - {series: 'paxos_voters{job="paxos",cluster="demo",node="n1",host="h-n1"}', values: '3x60'}
      - {series: 'paxos_is_voter{job="paxos",cluster="demo",node="n1",host="h-n1"}', values: '1x60'}
      - {series: 'paxos_configuration_number{job="paxos",cluster="demo",node="n1",host="h-n1"}', values: '0x60'}
      - {series: 'paxos_is_leader{job="paxos",cluster="demo",node="n1",host="h-n1"}', values: '1x60'}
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
      - {series: 'paxos_ballot_round{job="paxos",cluster="demo",node="n1",host="h-n1"}', values: '6x60'}
      - {series: 'paxos_ballot_round{job="paxos",cluster="demo",node="n2",host="h-n2"}', values: '7x60'}
      - {series: 'paxos_ballot_round{job="paxos",cluster="demo",node="n3",host="h-n3"}', values: '7x60'}
    alert_rule_test:
      - alertname: PaxosTwoLeaders
        eval_time: 2m
        exp_alerts: []

  - name: 'PaxosFrequentLeaderChanges fires at four failovers in fifteen minutes, although each crash resets a counter'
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
      - {series: 'paxos_failovers_total{job="paxos",cluster="demo",node="n1",host="h-n1"}', values: '0x10 1x10 2x10 3x10 4x20'}
      - {series: 'paxos_failovers_total{job="paxos",cluster="demo",node="n2",host="h-n2"}', values: '0x10 1x10 0x10 1x10 0x20'}
      - {series: 'paxos_failovers_total{job="paxos",cluster="demo",node="n3",host="h-n3"}', values: '0x10 0x10 1x10 0x10 1x20'}
    alert_rule_test:
      - alertname: PaxosFrequentLeaderChanges
        eval_time: 15m
        exp_alerts:
          - exp_labels: {severity: warning, cluster: demo}
            exp_annotations:
              summary: 'demo: 4 unplanned leader changes in 15 minutes'
              description: 'Clients pause for a few hundred milliseconds on each change. Look for crashes, slow fsyncs, packet loss or overloaded CPUs.'
              command: 'paxosctl logs --since 15m'
              runbook_url: 'monitoring/RUNBOOK.md#paxosfrequentleaderchanges'

  - name: 'PaxosFrequentLeaderChanges stays silent for rolling restarts: many planned changes, and counters that reset to 0'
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
      - {series: 'paxos_leader_changes_total{job="paxos",cluster="demo",node="n1",host="h-n1"}', values: '9x10 0x5 1x5 2x5 0x5 1x5 2x5 3x15'}
      - {series: 'paxos_leader_changes_total{job="paxos",cluster="demo",node="n2",host="h-n2"}', values: '9x10 10x5 0x5 1x5 2x5 0x5 1x5 2x15'}
      - {series: 'paxos_leader_changes_total{job="paxos",cluster="demo",node="n3",host="h-n3"}', values: '9x10 10x5 11x5 0x5 1x5 2x5 3x5 4x15'}
      - {series: 'paxos_failovers_total{job="paxos",cluster="demo",node="n1",host="h-n1"}', values: '5x10 0x50'}
      - {series: 'paxos_failovers_total{job="paxos",cluster="demo",node="n2",host="h-n2"}', values: '5x16 0x44'}
      - {series: 'paxos_failovers_total{job="paxos",cluster="demo",node="n3",host="h-n3"}', values: '5x22 0x38'}
    alert_rule_test:
      - alertname: PaxosFrequentLeaderChanges
        eval_time: 15m
        exp_alerts: []

  - name: 'PaxosPreemptionStorm fires when two candidates keep interrupting each other'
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
      - {series: 'paxos_preemptions_total{job="paxos",cluster="demo",node="n1",host="h-n1"}', values: '0+2x60'}
      - {series: 'paxos_preemptions_total{job="paxos",cluster="demo",node="n3",host="h-n3"}', values: '0+2x60'}
    alert_rule_test:
      - alertname: PaxosPreemptionStorm
        eval_time: 5m
        exp_alerts:
          - exp_labels: {severity: warning, cluster: demo}
            exp_annotations:
              summary: 'demo: candidates keep interrupting each other''s elections'
              description: '80 ballots were preempted by higher ones in 5 minutes. Clients block or get errors until a leader is elected. Look for network links that are too slow for the preset, or that work in only one direction.'
              command: 'paxosctl check'
              runbook_url: 'monitoring/RUNBOOK.md#paxospreemptionstorm'

  - name: 'PaxosPreemptionStorm stays silent for a normal leader change'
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
      - {series: 'paxos_preemptions_total{job="paxos",cluster="demo",node="n1",host="h-n1"}', values: '0x5 1x60'}
      - {series: 'paxos_preemptions_total{job="paxos",cluster="demo",node="n3",host="h-n3"}', values: '0x60'}
    alert_rule_test:
      - alertname: PaxosPreemptionStorm
        eval_time: 5m
        exp_alerts: []
