# Alerts about the quorum, the leader, divergence, and nodes that are down. Each alert has a test in
# which it fires, and one in which it stays silent.
# `tests/rules.rs` adds the rules that this file names.
evaluation_interval: 15s
tests:
  - name: 'PaxosNodeDown fires only for the node that is not responding'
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
      - {series: 'up{job="paxos",cluster="demo",node="n3",host="h-n3"}', values: '0x60'}
      - {series: 'paxos_voters{job="paxos",cluster="demo",node="n3",host="h-n3"}', values: '_x60'}
      - {series: 'paxos_is_voter{job="paxos",cluster="demo",node="n3",host="h-n3"}', values: '_x60'}
      - {series: 'paxos_configuration_number{job="paxos",cluster="demo",node="n3",host="h-n3"}', values: '_x60'}
      - {series: 'paxos_is_leader{job="paxos",cluster="demo",node="n3",host="h-n3"}', values: '_x60'}
      - {series: 'paxos_chosen_slot{job="paxos",cluster="demo",node="n3",host="h-n3"}', values: '_x60'}
    alert_rule_test:
      - alertname: PaxosNodeDown
        eval_time: 2m
        exp_alerts:
          - exp_labels: {severity: warning, cluster: demo, node: n3}
            exp_annotations:
              summary: 'demo: n3 is down'
              description: 'n3 on h-n3 has not responded for a minute. Clients of the other nodes see at most a short pause, as long as those nodes form a quorum. `paxosctl logs -n n3` shows the reason, and `paxosctl restart -n n3` restarts the node, even if it is frozen.'
              command: 'paxosctl logs -n n3 --since 15m'
              runbook_url: 'monitoring/RUNBOOK.md#paxosnodedown'

  - name: 'PaxosNodeDown stays silent during a 15-second restart'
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
      - {series: 'up{job="paxos",cluster="demo",node="n3",host="h-n3"}', values: '1 1 1 0 1 1x60'}
      - {series: 'paxos_voters{job="paxos",cluster="demo",node="n3",host="h-n3"}', values: '3x60'}
      - {series: 'paxos_is_voter{job="paxos",cluster="demo",node="n3",host="h-n3"}', values: '1x60'}
      - {series: 'paxos_configuration_number{job="paxos",cluster="demo",node="n3",host="h-n3"}', values: '0x60'}
      - {series: 'paxos_is_leader{job="paxos",cluster="demo",node="n3",host="h-n3"}', values: '0x60'}
      - {series: 'paxos_chosen_slot{job="paxos",cluster="demo",node="n3",host="h-n3"}', values: '10+10x60'}
    alert_rule_test:
      - alertname: PaxosNodeDown
        eval_time: 2m
        exp_alerts: []

  - name: 'PaxosQuorumAtRisk fires when one of three voters is gone'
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
      - {series: 'up{job="paxos",cluster="demo",node="n3",host="h-n3"}', values: '0x60'}
      - {series: 'paxos_voters{job="paxos",cluster="demo",node="n3",host="h-n3"}', values: '_x60'}
      - {series: 'paxos_is_voter{job="paxos",cluster="demo",node="n3",host="h-n3"}', values: '_x60'}
      - {series: 'paxos_configuration_number{job="paxos",cluster="demo",node="n3",host="h-n3"}', values: '_x60'}
      - {series: 'paxos_is_leader{job="paxos",cluster="demo",node="n3",host="h-n3"}', values: '_x60'}
      - {series: 'paxos_chosen_slot{job="paxos",cluster="demo",node="n3",host="h-n3"}', values: '_x60'}
    alert_rule_test:
      - alertname: PaxosQuorumAtRisk
        eval_time: 3m
        exp_alerts:
          - exp_labels: {severity: warning, cluster: demo}
            exp_annotations:
              summary: 'demo: if one more voter fails, reads and writes stop'
              description: 'demo has just enough responding voters for a quorum. Clients are not affected yet. Run `paxosctl status`, and repair the voters that it lists. Postpone restarts and upgrades.'
              command: 'paxosctl status'
              runbook_url: 'monitoring/RUNBOOK.md#paxosquorumatrisk'

  - name: 'PaxosQuorumAtRisk stays silent when one of five voters is gone'
    interval: 15s
    input_series:
      - {series: 'up{job="paxos",cluster="demo",node="n1",host="h-n1"}', values: '1x60'}
      - {series: 'paxos_voters{job="paxos",cluster="demo",node="n1",host="h-n1"}', values: '5x60'}
      - {series: 'paxos_is_voter{job="paxos",cluster="demo",node="n1",host="h-n1"}', values: '1x60'}
      - {series: 'paxos_configuration_number{job="paxos",cluster="demo",node="n1",host="h-n1"}', values: '0x60'}
      - {series: 'paxos_is_leader{job="paxos",cluster="demo",node="n1",host="h-n1"}', values: '0x60'}
      - {series: 'paxos_chosen_slot{job="paxos",cluster="demo",node="n1",host="h-n1"}', values: '10+10x60'}
      - {series: 'up{job="paxos",cluster="demo",node="n2",host="h-n2"}', values: '1x60'}
      - {series: 'paxos_voters{job="paxos",cluster="demo",node="n2",host="h-n2"}', values: '5x60'}
      - {series: 'paxos_is_voter{job="paxos",cluster="demo",node="n2",host="h-n2"}', values: '1x60'}
      - {series: 'paxos_configuration_number{job="paxos",cluster="demo",node="n2",host="h-n2"}', values: '0x60'}
      - {series: 'paxos_is_leader{job="paxos",cluster="demo",node="n2",host="h-n2"}', values: '1x60'}
      - {series: 'paxos_chosen_slot{job="paxos",cluster="demo",node="n2",host="h-n2"}', values: '10+10x60'}
      - {series: 'up{job="paxos",cluster="demo",node="n3",host="h-n3"}', values: '0x60'}
      - {series: 'paxos_voters{job="paxos",cluster="demo",node="n3",host="h-n3"}', values: '_x60'}
      - {series: 'paxos_is_voter{job="paxos",cluster="demo",node="n3",host="h-n3"}', values: '_x60'}
      - {series: 'paxos_configuration_number{job="paxos",cluster="demo",node="n3",host="h-n3"}', values: '_x60'}
      - {series: 'paxos_is_leader{job="paxos",cluster="demo",node="n3",host="h-n3"}', values: '_x60'}
      - {series: 'paxos_chosen_slot{job="paxos",cluster="demo",node="n3",host="h-n3"}', values: '_x60'}
      - {series: 'up{job="paxos",cluster="demo",node="n4",host="h-n4"}', values: '1x60'}
      - {series: 'paxos_voters{job="paxos",cluster="demo",node="n4",host="h-n4"}', values: '5x60'}
      - {series: 'paxos_is_voter{job="paxos",cluster="demo",node="n4",host="h-n4"}', values: '1x60'}
      - {series: 'paxos_configuration_number{job="paxos",cluster="demo",node="n4",host="h-n4"}', values: '0x60'}
      - {series: 'paxos_is_leader{job="paxos",cluster="demo",node="n4",host="h-n4"}', values: '0x60'}
      - {series: 'paxos_chosen_slot{job="paxos",cluster="demo",node="n4",host="h-n4"}', values: '10+10x60'}
      - {series: 'up{job="paxos",cluster="demo",node="n5",host="h-n5"}', values: '1x60'}
      - {series: 'paxos_voters{job="paxos",cluster="demo",node="n5",host="h-n5"}', values: '5x60'}
      - {series: 'paxos_is_voter{job="paxos",cluster="demo",node="n5",host="h-n5"}', values: '1x60'}
      - {series: 'paxos_configuration_number{job="paxos",cluster="demo",node="n5",host="h-n5"}', values: '0x60'}
      - {series: 'paxos_is_leader{job="paxos",cluster="demo",node="n5",host="h-n5"}', values: '0x60'}
      - {series: 'paxos_chosen_slot{job="paxos",cluster="demo",node="n5",host="h-n5"}', values: '10+10x60'}
    alert_rule_test:
      - alertname: PaxosQuorumAtRisk
        eval_time: 3m
        exp_alerts: []

  - name: 'PaxosQuorumAtRisk stays silent for a single-node cluster'
    interval: 15s
    input_series:
      - {series: 'up{job="paxos",cluster="demo",node="n1",host="h-n1"}', values: '1x60'}
      - {series: 'paxos_voters{job="paxos",cluster="demo",node="n1",host="h-n1"}', values: '1x60'}
      - {series: 'paxos_is_voter{job="paxos",cluster="demo",node="n1",host="h-n1"}', values: '1x60'}
      - {series: 'paxos_configuration_number{job="paxos",cluster="demo",node="n1",host="h-n1"}', values: '0x60'}
      - {series: 'paxos_is_leader{job="paxos",cluster="demo",node="n1",host="h-n1"}', values: '0x60'}
      - {series: 'paxos_chosen_slot{job="paxos",cluster="demo",node="n1",host="h-n1"}', values: '10+10x60'}
    alert_rule_test:
      - alertname: PaxosQuorumAtRisk
        eval_time: 3m
        exp_alerts: []

  - name: 'PaxosQuorumAtRisk counts voters, not learners: two of three voters and a learner are at risk'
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
      - {series: 'up{job="paxos",cluster="demo",node="n3",host="h-n3"}', values: '0x60'}
      - {series: 'paxos_voters{job="paxos",cluster="demo",node="n3",host="h-n3"}', values: '_x60'}
      - {series: 'paxos_is_voter{job="paxos",cluster="demo",node="n3",host="h-n3"}', values: '_x60'}
      - {series: 'paxos_configuration_number{job="paxos",cluster="demo",node="n3",host="h-n3"}', values: '_x60'}
      - {series: 'paxos_is_leader{job="paxos",cluster="demo",node="n3",host="h-n3"}', values: '_x60'}
      - {series: 'paxos_chosen_slot{job="paxos",cluster="demo",node="n3",host="h-n3"}', values: '_x60'}
      - {series: 'up{job="paxos",cluster="demo",node="n4",host="h-n4"}', values: '1x60'}
      - {series: 'paxos_voters{job="paxos",cluster="demo",node="n4",host="h-n4"}', values: '3x60'}
      - {series: 'paxos_is_voter{job="paxos",cluster="demo",node="n4",host="h-n4"}', values: '0x60'}
      - {series: 'paxos_configuration_number{job="paxos",cluster="demo",node="n4",host="h-n4"}', values: '0x60'}
    alert_rule_test:
      - alertname: PaxosQuorumAtRisk
        eval_time: 3m
        exp_alerts:
          - exp_labels: {severity: warning, cluster: demo}
            exp_annotations:
              summary: 'demo: if one more voter fails, reads and writes stop'
              description: 'demo has just enough responding voters for a quorum. Clients are not affected yet. Run `paxosctl status`, and repair the voters that it lists. Postpone restarts and upgrades.'
              command: 'paxosctl status'
              runbook_url: 'monitoring/RUNBOOK.md#paxosquorumatrisk'

  - name: 'PaxosQuorumAtRisk stays silent after shrinking from five voters to three, although a removed node still reports five'
    interval: 15s
    input_series:
      - {series: 'up{job="paxos",cluster="demo",node="n1",host="h-n1"}', values: '1x60'}
      - {series: 'paxos_voters{job="paxos",cluster="demo",node="n1",host="h-n1"}', values: '3x60'}
      - {series: 'paxos_is_voter{job="paxos",cluster="demo",node="n1",host="h-n1"}', values: '1x60'}
      - {series: 'paxos_configuration_number{job="paxos",cluster="demo",node="n1",host="h-n1"}', values: '1x60'}
      - {series: 'paxos_is_leader{job="paxos",cluster="demo",node="n1",host="h-n1"}', values: '0x60'}
      - {series: 'paxos_chosen_slot{job="paxos",cluster="demo",node="n1",host="h-n1"}', values: '10+10x60'}
      - {series: 'up{job="paxos",cluster="demo",node="n2",host="h-n2"}', values: '1x60'}
      - {series: 'paxos_voters{job="paxos",cluster="demo",node="n2",host="h-n2"}', values: '3x60'}
      - {series: 'paxos_is_voter{job="paxos",cluster="demo",node="n2",host="h-n2"}', values: '1x60'}
      - {series: 'paxos_configuration_number{job="paxos",cluster="demo",node="n2",host="h-n2"}', values: '1x60'}
      - {series: 'paxos_is_leader{job="paxos",cluster="demo",node="n2",host="h-n2"}', values: '1x60'}
      - {series: 'paxos_chosen_slot{job="paxos",cluster="demo",node="n2",host="h-n2"}', values: '10+10x60'}
      - {series: 'up{job="paxos",cluster="demo",node="n3",host="h-n3"}', values: '1x60'}
      - {series: 'paxos_voters{job="paxos",cluster="demo",node="n3",host="h-n3"}', values: '3x60'}
      - {series: 'paxos_is_voter{job="paxos",cluster="demo",node="n3",host="h-n3"}', values: '1x60'}
      - {series: 'paxos_configuration_number{job="paxos",cluster="demo",node="n3",host="h-n3"}', values: '1x60'}
      - {series: 'paxos_is_leader{job="paxos",cluster="demo",node="n3",host="h-n3"}', values: '0x60'}
      - {series: 'paxos_chosen_slot{job="paxos",cluster="demo",node="n3",host="h-n3"}', values: '10+10x60'}
      - {series: 'up{job="paxos",cluster="demo",node="n4",host="h-n4"}', values: '1x60'}
      - {series: 'paxos_voters{job="paxos",cluster="demo",node="n4",host="h-n4"}', values: '5x60'}
      - {series: 'paxos_is_voter{job="paxos",cluster="demo",node="n4",host="h-n4"}', values: '1x60'}
      - {series: 'paxos_configuration_number{job="paxos",cluster="demo",node="n4",host="h-n4"}', values: '0x60'}
    alert_rule_test:
      - alertname: PaxosQuorumAtRisk
        eval_time: 3m
        exp_alerts: []

  - name: 'PaxosQuorumLost fires when two of three voters are gone'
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
      - {series: 'up{job="paxos",cluster="demo",node="n3",host="h-n3"}', values: '0x60'}
      - {series: 'paxos_voters{job="paxos",cluster="demo",node="n3",host="h-n3"}', values: '_x60'}
      - {series: 'paxos_is_voter{job="paxos",cluster="demo",node="n3",host="h-n3"}', values: '_x60'}
      - {series: 'paxos_configuration_number{job="paxos",cluster="demo",node="n3",host="h-n3"}', values: '_x60'}
      - {series: 'paxos_is_leader{job="paxos",cluster="demo",node="n3",host="h-n3"}', values: '_x60'}
      - {series: 'paxos_chosen_slot{job="paxos",cluster="demo",node="n3",host="h-n3"}', values: '_x60'}
    alert_rule_test:
      - alertname: PaxosQuorumLost
        eval_time: 2m
        exp_alerts:
          - exp_labels: {severity: critical, outage: PaxosQuorumLost, cluster: demo}
            exp_annotations:
              summary: 'demo: quorum lost'
              description: 'Reads and writes are failing because too many voters are not responding or keep crashing. No acknowledged write is lost.'
              command: 'paxosctl status'
              runbook_url: 'monitoring/RUNBOOK.md#paxosquorumlost'

  - name: 'PaxosQuorumLost fires when all nodes are down, and keeps firing'
    interval: 15s
    input_series:
      - {series: 'up{job="paxos",cluster="demo",node="n1",host="h-n1"}', values: '1x9 0x60'}
      - {series: 'paxos_voters{job="paxos",cluster="demo",node="n1",host="h-n1"}', values: '3x9 stale'}
      - {series: 'paxos_is_voter{job="paxos",cluster="demo",node="n1",host="h-n1"}', values: '1x9 stale'}
      - {series: 'paxos_configuration_number{job="paxos",cluster="demo",node="n1",host="h-n1"}', values: '1x9 stale'}
      - {series: 'paxos_is_leader{job="paxos",cluster="demo",node="n1",host="h-n1"}', values: '1x9 stale'}
      - {series: 'paxos_chosen_slot{job="paxos",cluster="demo",node="n1",host="h-n1"}', values: '1x9 stale'}
      - {series: 'up{job="paxos",cluster="demo",node="n2",host="h-n2"}', values: '1x9 0x60'}
      - {series: 'paxos_voters{job="paxos",cluster="demo",node="n2",host="h-n2"}', values: '3x9 stale'}
      - {series: 'paxos_is_voter{job="paxos",cluster="demo",node="n2",host="h-n2"}', values: '1x9 stale'}
      - {series: 'paxos_configuration_number{job="paxos",cluster="demo",node="n2",host="h-n2"}', values: '1x9 stale'}
      - {series: 'paxos_is_leader{job="paxos",cluster="demo",node="n2",host="h-n2"}', values: '1x9 stale'}
      - {series: 'paxos_chosen_slot{job="paxos",cluster="demo",node="n2",host="h-n2"}', values: '1x9 stale'}
      - {series: 'up{job="paxos",cluster="demo",node="n3",host="h-n3"}', values: '1x9 0x60'}
      - {series: 'paxos_voters{job="paxos",cluster="demo",node="n3",host="h-n3"}', values: '3x9 stale'}
      - {series: 'paxos_is_voter{job="paxos",cluster="demo",node="n3",host="h-n3"}', values: '1x9 stale'}
      - {series: 'paxos_configuration_number{job="paxos",cluster="demo",node="n3",host="h-n3"}', values: '1x9 stale'}
      - {series: 'paxos_is_leader{job="paxos",cluster="demo",node="n3",host="h-n3"}', values: '1x9 stale'}
      - {series: 'paxos_chosen_slot{job="paxos",cluster="demo",node="n3",host="h-n3"}', values: '1x9 stale'}
    alert_rule_test:
      - alertname: PaxosQuorumLost
        eval_time: 14m
        exp_alerts:
          - exp_labels: {severity: critical, outage: PaxosQuorumLost, cluster: demo}
            exp_annotations:
              summary: 'demo: quorum lost'
              description: 'Reads and writes are failing because too many voters are not responding or keep crashing. No acknowledged write is lost.'
              command: 'paxosctl status'
              runbook_url: 'monitoring/RUNBOOK.md#paxosquorumlost'

  - name: 'PaxosQuorumLost stays silent while exactly a quorum is responding'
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
      - {series: 'up{job="paxos",cluster="demo",node="n3",host="h-n3"}', values: '0x60'}
      - {series: 'paxos_voters{job="paxos",cluster="demo",node="n3",host="h-n3"}', values: '_x60'}
      - {series: 'paxos_is_voter{job="paxos",cluster="demo",node="n3",host="h-n3"}', values: '_x60'}
      - {series: 'paxos_configuration_number{job="paxos",cluster="demo",node="n3",host="h-n3"}', values: '_x60'}
      - {series: 'paxos_is_leader{job="paxos",cluster="demo",node="n3",host="h-n3"}', values: '_x60'}
      - {series: 'paxos_chosen_slot{job="paxos",cluster="demo",node="n3",host="h-n3"}', values: '_x60'}
    alert_rule_test:
      - alertname: PaxosQuorumLost
        eval_time: 2m
        exp_alerts: []

  - name: 'PaxosNoLeader fires when a quorum is up but there is no leader'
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
      - {series: 'paxos_is_leader{job="paxos",cluster="demo",node="n2",host="h-n2"}', values: '1 1 0x60'}
      - {series: 'paxos_chosen_slot{job="paxos",cluster="demo",node="n2",host="h-n2"}', values: '10+10x60'}
      - {series: 'up{job="paxos",cluster="demo",node="n3",host="h-n3"}', values: '1x60'}
      - {series: 'paxos_voters{job="paxos",cluster="demo",node="n3",host="h-n3"}', values: '3x60'}
      - {series: 'paxos_is_voter{job="paxos",cluster="demo",node="n3",host="h-n3"}', values: '1x60'}
      - {series: 'paxos_configuration_number{job="paxos",cluster="demo",node="n3",host="h-n3"}', values: '0x60'}
      - {series: 'paxos_is_leader{job="paxos",cluster="demo",node="n3",host="h-n3"}', values: '0x60'}
      - {series: 'paxos_chosen_slot{job="paxos",cluster="demo",node="n3",host="h-n3"}', values: '10+10x60'}
    alert_rule_test:
      - alertname: PaxosNoLeader
        eval_time: 2m
        exp_alerts:
          - exp_labels: {severity: critical, outage: PaxosNoLeader, cluster: demo}
            exp_annotations:
              summary: 'demo: no leader, although a quorum is up'
              description: 'Enough voters of demo are responding to Prometheus, but there has been no leader for 30 s. Reads and writes are failing with CLUSTERDOWN. `paxosctl check` shows whether the nodes can reach each other.'
              command: 'paxosctl check'
              runbook_url: 'monitoring/RUNBOOK.md#paxosnoleader'

  - name: 'PaxosNoLeader stays silent during a 15-second election'
    interval: 15s
    input_series:
      - {series: 'up{job="paxos",cluster="demo",node="n1",host="h-n1"}', values: '1x60'}
      - {series: 'paxos_voters{job="paxos",cluster="demo",node="n1",host="h-n1"}', values: '3x60'}
      - {series: 'paxos_is_voter{job="paxos",cluster="demo",node="n1",host="h-n1"}', values: '1x60'}
      - {series: 'paxos_configuration_number{job="paxos",cluster="demo",node="n1",host="h-n1"}', values: '0x60'}
      - {series: 'paxos_is_leader{job="paxos",cluster="demo",node="n1",host="h-n1"}', values: '0 0 0 1x60'}
      - {series: 'paxos_chosen_slot{job="paxos",cluster="demo",node="n1",host="h-n1"}', values: '10+10x60'}
      - {series: 'up{job="paxos",cluster="demo",node="n2",host="h-n2"}', values: '1x60'}
      - {series: 'paxos_voters{job="paxos",cluster="demo",node="n2",host="h-n2"}', values: '3x60'}
      - {series: 'paxos_is_voter{job="paxos",cluster="demo",node="n2",host="h-n2"}', values: '1x60'}
      - {series: 'paxos_configuration_number{job="paxos",cluster="demo",node="n2",host="h-n2"}', values: '0x60'}
      - {series: 'paxos_is_leader{job="paxos",cluster="demo",node="n2",host="h-n2"}', values: '1 1 0 0x60'}
      - {series: 'paxos_chosen_slot{job="paxos",cluster="demo",node="n2",host="h-n2"}', values: '10+10x60'}
      - {series: 'up{job="paxos",cluster="demo",node="n3",host="h-n3"}', values: '1x60'}
      - {series: 'paxos_voters{job="paxos",cluster="demo",node="n3",host="h-n3"}', values: '3x60'}
      - {series: 'paxos_is_voter{job="paxos",cluster="demo",node="n3",host="h-n3"}', values: '1x60'}
      - {series: 'paxos_configuration_number{job="paxos",cluster="demo",node="n3",host="h-n3"}', values: '0x60'}
      - {series: 'paxos_is_leader{job="paxos",cluster="demo",node="n3",host="h-n3"}', values: '0x60'}
      - {series: 'paxos_chosen_slot{job="paxos",cluster="demo",node="n3",host="h-n3"}', values: '10+10x60'}
    alert_rule_test:
      - alertname: PaxosNoLeader
        eval_time: 2m
        exp_alerts: []

  - name: 'PaxosNoLeader stays silent without a quorum, because PaxosQuorumLost fires'
    interval: 15s
    input_series:
      - {series: 'up{job="paxos",cluster="demo",node="n1",host="h-n1"}', values: '0x60'}
      - {series: 'paxos_voters{job="paxos",cluster="demo",node="n1",host="h-n1"}', values: '_x60'}
      - {series: 'paxos_is_voter{job="paxos",cluster="demo",node="n1",host="h-n1"}', values: '_x60'}
      - {series: 'paxos_configuration_number{job="paxos",cluster="demo",node="n1",host="h-n1"}', values: '_x60'}
      - {series: 'paxos_is_leader{job="paxos",cluster="demo",node="n1",host="h-n1"}', values: '_x60'}
      - {series: 'paxos_chosen_slot{job="paxos",cluster="demo",node="n1",host="h-n1"}', values: '_x60'}
      - {series: 'up{job="paxos",cluster="demo",node="n2",host="h-n2"}', values: '0x60'}
      - {series: 'paxos_voters{job="paxos",cluster="demo",node="n2",host="h-n2"}', values: '_x60'}
      - {series: 'paxos_is_voter{job="paxos",cluster="demo",node="n2",host="h-n2"}', values: '_x60'}
      - {series: 'paxos_configuration_number{job="paxos",cluster="demo",node="n2",host="h-n2"}', values: '_x60'}
      - {series: 'paxos_is_leader{job="paxos",cluster="demo",node="n2",host="h-n2"}', values: '_x60'}
      - {series: 'paxos_chosen_slot{job="paxos",cluster="demo",node="n2",host="h-n2"}', values: '_x60'}
      - {series: 'up{job="paxos",cluster="demo",node="n3",host="h-n3"}', values: '1x60'}
      - {series: 'paxos_voters{job="paxos",cluster="demo",node="n3",host="h-n3"}', values: '3x60'}
      - {series: 'paxos_is_voter{job="paxos",cluster="demo",node="n3",host="h-n3"}', values: '1x60'}
      - {series: 'paxos_configuration_number{job="paxos",cluster="demo",node="n3",host="h-n3"}', values: '0x60'}
      - {series: 'paxos_is_leader{job="paxos",cluster="demo",node="n3",host="h-n3"}', values: '0x60'}
      - {series: 'paxos_chosen_slot{job="paxos",cluster="demo",node="n3",host="h-n3"}', values: '10+10x60'}
    alert_rule_test:
      - alertname: PaxosNoLeader
        eval_time: 2m
        exp_alerts: []

  - name: 'PaxosStateDivergence fires when a node reports a peer with a different hash'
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
      - {series: 'paxos_state_hash_mismatches_total{job="paxos",cluster="demo",node="n1",host="h-n1"}', values: '0x10 1x50'}
    alert_rule_test:
      - alertname: PaxosStateDivergence
        eval_time: 10m
        exp_alerts:
          - exp_labels: {severity: critical, outage: PaxosStateDivergence, cluster: demo}
            exp_annotations:
              summary: 'demo: nodes have diverged'
              description: 'Two nodes of demo applied the same slots but have different data. Clients may read wrong values. Stop all writers first, and do not delete any data. See the runbook for the next steps.'
              command: 'paxosctl status'
              runbook_url: 'monitoring/RUNBOOK.md#paxosstatedivergence'

  - name: 'PaxosStateDivergence fires when the hashes of the same slot differ'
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
      - {series: 'paxos_state_hash_slot{job="paxos",cluster="demo",node="n1",host="h-n1"}', values: '4096x60'}
      - {series: 'paxos_state_hash_low48{job="paxos",cluster="demo",node="n1",host="h-n1"}', values: '77x60'}
      - {series: 'paxos_state_hash_slot{job="paxos",cluster="demo",node="n2",host="h-n2"}', values: '4096x60'}
      - {series: 'paxos_state_hash_low48{job="paxos",cluster="demo",node="n2",host="h-n2"}', values: '77x60'}
      - {series: 'paxos_state_hash_slot{job="paxos",cluster="demo",node="n3",host="h-n3"}', values: '4096x60'}
      - {series: 'paxos_state_hash_low48{job="paxos",cluster="demo",node="n3",host="h-n3"}', values: '78x60'}
    alert_rule_test:
      - alertname: PaxosStateDivergence
        eval_time: 1m
        exp_alerts:
          - exp_labels: {severity: critical, outage: PaxosStateDivergence, cluster: demo}
            exp_annotations:
              summary: 'demo: nodes have diverged'
              description: 'Two nodes of demo applied the same slots but have different data. Clients may read wrong values. Stop all writers first, and do not delete any data. See the runbook for the next steps.'
              command: 'paxosctl status'
              runbook_url: 'monitoring/RUNBOOK.md#paxosstatedivergence'

  - name: 'PaxosStateDivergence stays silent while the hashes belong to different slots'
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
      - {series: 'paxos_state_hash_slot{job="paxos",cluster="demo",node="n1",host="h-n1"}', values: '4096x60'}
      - {series: 'paxos_state_hash_low48{job="paxos",cluster="demo",node="n1",host="h-n1"}', values: '77x60'}
      - {series: 'paxos_state_hash_mismatches_total{job="paxos",cluster="demo",node="n1",host="h-n1"}', values: '0x60'}
      - {series: 'paxos_state_hash_slot{job="paxos",cluster="demo",node="n2",host="h-n2"}', values: '4096x60'}
      - {series: 'paxos_state_hash_low48{job="paxos",cluster="demo",node="n2",host="h-n2"}', values: '77x60'}
      - {series: 'paxos_state_hash_mismatches_total{job="paxos",cluster="demo",node="n2",host="h-n2"}', values: '0x60'}
      - {series: 'paxos_state_hash_slot{job="paxos",cluster="demo",node="n3",host="h-n3"}', values: '2048x60'}
      - {series: 'paxos_state_hash_low48{job="paxos",cluster="demo",node="n3",host="h-n3"}', values: '78x60'}
      - {series: 'paxos_state_hash_mismatches_total{job="paxos",cluster="demo",node="n3",host="h-n3"}', values: '0x60'}
    alert_rule_test:
      - alertname: PaxosStateDivergence
        eval_time: 1m
        exp_alerts: []

  - name: 'PaxosMetricsAbsent fires for a target that responds without Paxos metrics'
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
      - {series: 'paxos_chosen_slot{job="paxos",cluster="demo",node="n3",host="h-n3"}', values: '_x60'}
    alert_rule_test:
      - alertname: PaxosMetricsAbsent
        eval_time: 3m
        exp_alerts:
          - exp_labels: {severity: warning, cluster: demo, node: n3}
            exp_annotations:
              summary: 'demo: n3 is responding, but returns no Paxos metrics'
              description: 'No other alert can fire for this node, even if clients get errors. Either the Prometheus machine is missing from `scrape_from`, or another process is using the node''s HTTP port.'
              command: 'paxosctl status'
              runbook_url: 'monitoring/RUNBOOK.md#paxosmetricsabsent'

  - name: 'PaxosMetricsAbsent stays silent for a node that is down, because PaxosNodeDown fires'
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
      - {series: 'up{job="paxos",cluster="demo",node="n3",host="h-n3"}', values: '0x60'}
      - {series: 'paxos_voters{job="paxos",cluster="demo",node="n3",host="h-n3"}', values: '_x60'}
      - {series: 'paxos_is_voter{job="paxos",cluster="demo",node="n3",host="h-n3"}', values: '_x60'}
      - {series: 'paxos_configuration_number{job="paxos",cluster="demo",node="n3",host="h-n3"}', values: '_x60'}
      - {series: 'paxos_is_leader{job="paxos",cluster="demo",node="n3",host="h-n3"}', values: '_x60'}
      - {series: 'paxos_chosen_slot{job="paxos",cluster="demo",node="n3",host="h-n3"}', values: '_x60'}
    alert_rule_test:
      - alertname: PaxosMetricsAbsent
        eval_time: 3m
        exp_alerts: []
