# Alerts about scheduled backups.
# `tests/rules.rs` adds the rules that this file names.
evaluation_interval: 1m
tests:
  - name: 'PaxosBackupTooOld counts from the newest backup of any node, and ignores clusters without backups'
    interval: 1m
    input_series:
      - {series: 'paxos_backup_interval_seconds{job="paxos",cluster="demo",node="n1"}', values: '600x40'}
      - {series: 'paxos_backup_time_seconds{job="paxos",cluster="demo",node="n1"}', values: '0x40'}
      - {series: 'paxos_backup_time_seconds{job="paxos",cluster="demo",node="n2"}', values: '0x9 600x30'}
      - {series: 'paxos_backup_interval_seconds{job="paxos",cluster="off",node="n1"}', values: '0x40'}
      - {series: 'paxos_backup_time_seconds{job="paxos",cluster="off",node="n1"}', values: '0x40'}
    alert_rule_test:
      - alertname: PaxosBackupTooOld
        eval_time: 34m
        exp_alerts: []
      - alertname: PaxosBackupTooOld
        eval_time: 40m
        exp_alerts:
          - exp_labels: {severity: warning, cluster: demo}
            exp_annotations:
              summary: 'demo: the newest backup is 30m 0s old'
              description: 'If the cluster is lost now, all writes since its newest backup are lost. `paxosctl status` shows why backups are failing. `paxosctl backup` takes a backup to your machine.'
              command: 'paxosctl status'
              runbook_url: 'monitoring/RUNBOOK.md#paxosbackuptooold'

  # The test clock starts at 0, so a negative time stands in for 1970.
  - name: 'PaxosBackupTooOld fires if no backup has ever succeeded'
    interval: 1m
    input_series:
      - {series: 'paxos_backup_interval_seconds{job="paxos",cluster="demo",node="n1"}', values: '600x9'}
      - {series: 'paxos_backup_time_seconds{job="paxos",cluster="demo",node="n1"}', values: '-1800000000x9'}
    alert_rule_test:
      - alertname: PaxosBackupTooOld
        eval_time: 4m
        exp_alerts: []
      - alertname: PaxosBackupTooOld
        eval_time: 6m
        exp_alerts:
          - exp_labels: {severity: warning, cluster: demo}
            exp_annotations:
              summary: 'demo: no backup has succeeded yet'
              description: 'If the cluster is lost now, all writes since its newest backup are lost. `paxosctl status` shows why backups are failing. `paxosctl backup` takes a backup to your machine.'
              command: 'paxosctl status'
              runbook_url: 'monitoring/RUNBOOK.md#paxosbackuptooold'

  - name: 'PaxosBackupFailed fires until the host succeeds'
    interval: 1m
    input_series:
      - {series: 'paxos_backup_failed{job="paxos",cluster="demo",node="n1",kind="time_limit"}', values: '0 1 0'}
    alert_rule_test:
      - alertname: PaxosBackupFailed
        eval_time: 2m
        exp_alerts: []
      - alertname: PaxosBackupFailed
        eval_time: 1m
        exp_alerts:
          - exp_labels: {severity: warning, cluster: demo, node: n1, kind: time_limit}
            exp_annotations:
              summary: 'demo: the last backup on n1 failed: time_limit'
              description: 'Clients are not affected. Other voters take over, unless they also fail. `paxosctl status` shows the backup command''s error and the age of the newest backup.'
              command: 'paxosctl status'
              runbook_url: 'monitoring/RUNBOOK.md#paxosbackupfailed'
