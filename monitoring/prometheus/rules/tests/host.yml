# Alerts about disks, memory, snapshots, clocks, versions and injected faults.
# `tests/rules.rs` adds the rules that this file names.
evaluation_interval: 1m
tests:
  - name: 'PaxosDiskFullSoon fires when the disk will be full within four hours'
    interval: 1m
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
      - {series: 'paxos_data_disk_free_bytes{job="paxos",cluster="demo",node="n1",host="h-n1"}', values: '20000000000-80000000x150'}
    alert_rule_test:
      - alertname: PaxosDiskFullSoon
        eval_time: 2h
        exp_alerts:
          - exp_labels: {severity: warning, cluster: demo, node: n1}
            exp_annotations:
              summary: 'demo: the disk on n1 will be full within 4 hours'
              description: 'This estimate is based on the last hour. Clients are not affected yet. Once the disk is full, writes that add data are rejected (OOM); reads and DEL still work. Free up space, but never delete files in the data directory.'
              command: 'paxosctl exec -n n1 -- df -h'
              runbook_url: 'monitoring/RUNBOOK.md#paxosdiskfullsoon'

  - name: 'PaxosDiskFullSoon stays silent while a new node writes its first files'
    interval: 1m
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
      - {series: 'paxos_data_disk_free_bytes{job="paxos",cluster="demo",node="n1",host="h-n1"}', values: '20000000000-200000000x25'}
    alert_rule_test:
      - alertname: PaxosDiskFullSoon
        eval_time: 20m
        exp_alerts: []

  - name: 'PaxosDiskFullSoon stays silent for a disk that repeatedly fills up and is freed'
    interval: 1m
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
      - {series: 'paxos_data_disk_free_bytes{job="paxos",cluster="demo",node="n1",host="h-n1"}', values: '20000000000-100000000x15 20000000000-100000000x15 20000000000-100000000x15 20000000000-100000000x15 20000000000-100000000x15 20000000000-100000000x15 20000000000-100000000x15 20000000000-100000000x15'}
    alert_rule_test:
      - alertname: PaxosDiskFullSoon
        eval_time: 2h
        exp_alerts: []

  - name: 'PaxosDiskFullSoon stays silent while only the history grows'
    interval: 1m
    input_series:
      - {series: 'paxos_data_disk_free_bytes{job="paxos",cluster="demo",node="n1",host="h-n1"}', values: '20000000000-80000000x150'}
      - {series: 'paxos_history_bytes{job="paxos",cluster="demo",node="n1",host="h-n1"}', values: '0+80000000x150'}
    alert_rule_test:
      - alertname: PaxosDiskFullSoon
        eval_time: 2h
        exp_alerts: []

  - name: 'PaxosSnapshotStale fires when snapshots fail and none succeeds'
    interval: 1m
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
      - {series: 'paxos_snapshots_total{job="paxos",cluster="demo",node="n1",host="h-n1",kind="write",result="failed"}', values: '0+1x70'}
      - {series: 'paxos_snapshots_total{job="paxos",cluster="demo",node="n1",host="h-n1",kind="write",result="ok"}', values: '7x70'}
    alert_rule_test:
      - alertname: PaxosSnapshotStale
        eval_time: 1h
        exp_alerts:
          - exp_labels: {severity: warning, cluster: demo, node: n1, kind: write, result: failed}
            exp_annotations:
              summary: 'demo: n1 cannot trim its journal'
              description: 'n1 is not writing snapshots, or they are failing. Clients are not affected, but the journal (write-ahead log) is filling the disk, and restarts take longer. Check the free space, and look for failed snapshots in `paxosctl logs -n n1`.'
              command: 'paxosctl logs -n n1 --since 1h'
              runbook_url: 'monitoring/RUNBOOK.md#paxossnapshotstale'

  - name: 'PaxosSnapshotStale fires when the journal is never trimmed'
    interval: 1m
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
      - {series: 'paxos_journal_bytes{job="paxos",cluster="demo",node="n1",host="h-n1"}', values: '3000000000x70'}
      - {series: 'paxos_store_bytes{job="paxos",cluster="demo",node="n1",host="h-n1"}', values: '100000000x70'}
      # The same journal is normal for a node with a large data set.
      - {series: 'paxos_journal_bytes{job="paxos",cluster="demo",node="n2",host="h-n2"}', values: '3000000000x70'}
      - {series: 'paxos_store_bytes{job="paxos",cluster="demo",node="n2",host="h-n2"}', values: '1500000000x70'}
    alert_rule_test:
      - alertname: PaxosSnapshotStale
        eval_time: 1h
        exp_alerts:
          - exp_labels: {severity: warning, cluster: demo, node: n1}
            exp_annotations:
              summary: 'demo: n1 cannot trim its journal'
              description: 'n1 is not writing snapshots, or they are failing. Clients are not affected, but the journal (write-ahead log) is filling the disk, and restarts take longer. Check the free space, and look for failed snapshots in `paxosctl logs -n n1`.'
              command: 'paxosctl logs -n n1 --since 1h'
              runbook_url: 'monitoring/RUNBOOK.md#paxossnapshotstale'

  - name: 'PaxosSnapshotStale stays silent after one failure and a success'
    interval: 1m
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
      - {series: 'paxos_snapshots_total{job="paxos",cluster="demo",node="n1",host="h-n1",kind="write",result="failed"}', values: '0x50 1x20'}
      - {series: 'paxos_snapshots_total{job="paxos",cluster="demo",node="n1",host="h-n1",kind="write",result="ok"}', values: '7x53 8x20'}
      - {series: 'paxos_journal_bytes{job="paxos",cluster="demo",node="n1",host="h-n1"}', values: '500000000x70'}
    alert_rule_test:
      - alertname: PaxosSnapshotStale
        eval_time: 1h
        exp_alerts: []

  - name: 'PaxosClockSkew fires when one clock is two seconds ahead'
    interval: 1m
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
      - {series: 'paxos_node_time_seconds{job="paxos",cluster="demo",node="n1",host="h-n1"}', values: '0+60x60'}
      - {series: 'paxos_node_time_seconds{job="paxos",cluster="demo",node="n2",host="h-n2"}', values: '0+60x60'}
      - {series: 'paxos_node_time_seconds{job="paxos",cluster="demo",node="n3",host="h-n3"}', values: '2+60x60'}
    alert_rule_test:
      - alertname: PaxosClockSkew
        eval_time: 5m
        exp_alerts:
          - exp_labels: {severity: warning, cluster: demo}
            exp_annotations:
              summary: 'demo: node clocks differ by 2s'
              description: 'After a leader change, keys may expire too early or too late. Nothing else depends on wall clocks. Fix NTP on the host whose clock is off; the dashboard shows which one it is.'
              command: 'paxosctl check'
              runbook_url: 'monitoring/RUNBOOK.md#paxosclockskew'

  - name: 'PaxosClockSkew stays silent for the milliseconds that a scrape takes'
    interval: 1m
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
      - {series: 'paxos_node_time_seconds{job="paxos",cluster="demo",node="n1",host="h-n1"}', values: '0+60x60'}
      - {series: 'paxos_node_time_seconds{job="paxos",cluster="demo",node="n2",host="h-n2"}', values: '0.08+60x60'}
    alert_rule_test:
      - alertname: PaxosClockSkew
        eval_time: 5m
        exp_alerts: []

  - name: 'PaxosVersionSkew fires when an upgrade stalls'
    interval: 1m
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
      - {series: 'paxos_build_info{job="paxos",cluster="demo",node="n1",host="h-n1",version="0.4.1",build="a"}', values: '1x70'}
      - {series: 'paxos_build_info{job="paxos",cluster="demo",node="n2",host="h-n2",version="0.4.1",build="b"}', values: '1x70'}
    alert_rule_test:
      - alertname: PaxosVersionSkew
        eval_time: 1h
        exp_alerts:
          - exp_labels: {severity: warning, cluster: demo}
            exp_annotations:
              summary: 'demo: the nodes are running 2 different builds'
              description: 'An upgrade started half an hour ago and has not finished. Clients are not affected. `paxosctl up --dry-run` shows the remaining steps, and `paxosctl up` runs them.'
              command: 'paxosctl up --dry-run'
              runbook_url: 'monitoring/RUNBOOK.md#paxosversionskew'

  - name: 'PaxosVersionSkew stays silent during an upgrade'
    interval: 1m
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
      - {series: 'paxos_build_info{job="paxos",cluster="demo",node="n1",host="h-n1",version="0.4.0",build="a"}', values: '1x15 stale'}
      - {series: 'paxos_build_info{job="paxos",cluster="demo",node="n1",host="h-n1",version="0.4.1",build="b"}', values: '_x15 1x55'}
      - {series: 'paxos_build_info{job="paxos",cluster="demo",node="n2",host="h-n2",version="0.4.1",build="b"}', values: '1x70'}
      - {series: 'paxos_build_info{job="paxos",cluster="demo",node="n3",host="h-n3",version="0.4.1",build="b",arch="aarch64"}', values: '1x70'}
    alert_rule_test:
      - alertname: PaxosVersionSkew
        eval_time: 1h
        exp_alerts: []

  - name: 'PaxosChaosActive fires while a fault is injected'
    interval: 1m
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
      - {series: 'paxos_chaos_active{job="paxos",cluster="demo",node="n1",host="h-n1",kind="disk"}', values: '1x60'}
      - {series: 'paxos_chaos_active{job="paxos",cluster="demo",node="n1",host="h-n1",kind="clock"}', values: '0x60'}
    alert_rule_test:
      - alertname: PaxosChaosActive
        eval_time: 1m
        exp_alerts:
          - exp_labels: {severity: info, cluster: demo, node: n1, kind: disk}
            exp_annotations:
              summary: 'demo: a `disk` fault is being injected into n1'
              description: 'A test or an operator injected this fault deliberately. It may slow down clients and cause other alerts. It expires automatically; the runbook has the command to clear it immediately.'
              command: 'paxosctl logs -n n1 --since 15m'
              runbook_url: 'monitoring/RUNBOOK.md#paxoschaosactive'

  - name: 'PaxosChaosActive stays silent without a fault'
    interval: 1m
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
      - {series: 'paxos_chaos_active{job="paxos",cluster="demo",node="n1",host="h-n1",kind="disk"}', values: '0x60'}
    alert_rule_test:
      - alertname: PaxosChaosActive
        eval_time: 1m
        exp_alerts: []

  - name: 'PaxosDiskNearlyFull fires when space is low, even if the disk fills slowly'
    interval: 1m
    input_series:
      - {series: 'paxos_data_disk_free_bytes{job="paxos",cluster="demo",node="n1",host="h-n1"}', values: '8000000000x60'}
      - {series: 'paxos_data_disk_size_bytes{job="paxos",cluster="demo",node="n1",host="h-n1"}', values: '100000000000x60'}
      - {series: 'paxos_data_disk_free_bytes{job="paxos",cluster="demo",node="n2",host="h-n2"}', values: '60000000000x60'}
      - {series: 'paxos_data_disk_size_bytes{job="paxos",cluster="demo",node="n2",host="h-n2"}', values: '100000000000x60'}
    alert_rule_test:
      - alertname: PaxosDiskNearlyFull
        eval_time: 20m
        exp_alerts:
          - exp_labels: {severity: warning, cluster: demo, node: n1}
            exp_annotations:
              summary: 'demo: only 8% of the disk on n1 is free'
              description: 'Clients are not affected yet. Writes that add data are rejected (OOM) once the disk is full on the leader or on too many followers. Free up space, but never delete files in the data directory.'
              command: 'paxosctl exec -n n1 -- df -h'
              runbook_url: 'monitoring/RUNBOOK.md#paxosdisknearlyfull'

  - name: 'PaxosDiskNearlyFull stays silent while there is space, and if the size of the disk is unknown'
    interval: 1m
    input_series:
      - {series: 'paxos_data_disk_free_bytes{job="paxos",cluster="demo",node="n1",host="h-n1"}', values: '8000000000x60'}
      - {series: 'paxos_data_disk_size_bytes{job="paxos",cluster="demo",node="n1",host="h-n1"}', values: '0x60'}
      - {series: 'paxos_data_disk_free_bytes{job="paxos",cluster="demo",node="n2",host="h-n2"}', values: '60000000000x60'}
      - {series: 'paxos_data_disk_size_bytes{job="paxos",cluster="demo",node="n2",host="h-n2"}', values: '100000000000x60'}
    alert_rule_test:
      - alertname: PaxosDiskNearlyFull
        eval_time: 20m
        exp_alerts: []

  - name: 'PaxosDiskNearlyFull stays silent if the disk is full for only a minute'
    interval: 1m
    input_series:
      - {series: 'paxos_data_disk_free_bytes{job="paxos",cluster="demo",node="n1",host="h-n1"}', values: '20000000000x17 8000000000x2 20000000000x40'}
      - {series: 'paxos_data_disk_size_bytes{job="paxos",cluster="demo",node="n1",host="h-n1"}', values: '100000000000x60'}
      - {series: 'paxos_data_disk_free_bytes{job="paxos",cluster="demo",node="n2",host="h-n2"}', values: '60000000000x60'}
      - {series: 'paxos_data_disk_size_bytes{job="paxos",cluster="demo",node="n2",host="h-n2"}', values: '100000000000x60'}
    alert_rule_test:
      - alertname: PaxosDiskNearlyFull
        eval_time: 20m
        exp_alerts: []

  - name: 'PaxosStoreNearlyFull fires before the leader rejects writes'
    interval: 1m
    input_series:
      - {series: 'paxos_store_bytes{job="paxos",cluster="demo",node="n1",host="h-n1"}', values: '3800000000x60'}
      - {series: 'paxos_store_limit_bytes{job="paxos",cluster="demo",node="n1",host="h-n1"}', values: '4000000000x60'}
    alert_rule_test:
      - alertname: PaxosStoreNearlyFull
        eval_time: 20m
        exp_alerts:
          - exp_labels: {severity: warning, cluster: demo, node: n1}
            exp_annotations:
              summary: 'demo: the data uses 95% of the memory limit on n1'
              description: 'Large writes may already be rejected. At 100%, the leader rejects writes that add data (OOM), even if n1 is a follower: the lowest limit among the connected nodes applies. Delete keys, or add memory and raise `store_bytes_max` on every node.'
              command: 'paxosctl debug memory'
              runbook_url: 'monitoring/RUNBOOK.md#paxosstorenearlyfull'

  - name: 'PaxosStoreNearlyFull stays silent below 90%'
    interval: 1m
    input_series:
      - {series: 'paxos_store_bytes{job="paxos",cluster="demo",node="n1",host="h-n1"}', values: '3500000000x60'}
      - {series: 'paxos_store_limit_bytes{job="paxos",cluster="demo",node="n1",host="h-n1"}', values: '4000000000x60'}
    alert_rule_test:
      - alertname: PaxosStoreNearlyFull
        eval_time: 20m
        exp_alerts: []

  - name: 'PaxosStoreNearlyFull stays silent if there is no limit'
    interval: 1m
    input_series:
      - {series: 'paxos_store_bytes{job="paxos",cluster="demo",node="n1",host="h-n1"}', values: '3800000000x60'}
      - {series: 'paxos_store_limit_bytes{job="paxos",cluster="demo",node="n1",host="h-n1"}', values: '0x60'}
    alert_rule_test:
      - alertname: PaxosStoreNearlyFull
        eval_time: 20m
        exp_alerts: []

  - name: 'PaxosCertificateExpiresSoon fires 29 days before expiry'
    interval: 1m
    input_series:
      - {series: 'paxos_certificate_expiry_time_seconds{job="paxos",cluster="demo",node="n1",host="h-n1"}', values: '2505600x60'}
    alert_rule_test:
      - alertname: PaxosCertificateExpiresSoon
        eval_time: 20m
        exp_alerts:
          - exp_labels: {severity: warning, cluster: demo, node: n1}
            exp_annotations:
              summary: 'demo: the certificate of n1 expires within 30 days, or has expired'
              description: 'Once the certificate expires, clients cannot open new connections to n1. `paxosctl up` replaces it without a restart. If you provide your own certificate files, renew them first.'
              command: 'paxosctl up --dry-run'
              runbook_url: 'monitoring/RUNBOOK.md#paxoscertificateexpiressoon'

  - name: 'PaxosCertificateExpiresSoon stays silent 31 days before expiry, and without TLS'
    interval: 1m
    input_series:
      - {series: 'paxos_certificate_expiry_time_seconds{job="paxos",cluster="demo",node="n1",host="h-n1"}', values: '2678400x60'}
      - {series: 'paxos_certificate_expiry_time_seconds{job="paxos",cluster="demo",node="n2",host="h-n2"}', values: '0x60'}
    alert_rule_test:
      - alertname: PaxosCertificateExpiresSoon
        eval_time: 20m
        exp_alerts: []
