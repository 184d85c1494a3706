# Alerts about nodes that are responding but unhealthy. `paxosctl status` uses the same thresholds.
# `tests/rules.rs` adds the rules that this file names.
evaluation_interval: 30s
tests:
  - name: 'PaxosNodeRestarting fires after three crashes, even while the node is down'
    interval: 30s
    input_series:
      - {series: 'paxos_recent_restarts{job="paxos",cluster="demo",node="n2"}', values: '0 2 2 11 stale 0x5'}
    alert_rule_test:
      - alertname: PaxosNodeRestarting
        eval_time: 1m
        exp_alerts: []
      - alertname: PaxosNodeRestarting
        eval_time: 2m30s
        exp_alerts:
          - exp_labels: {severity: warning, cluster: demo, node: n2}
            exp_annotations:
              summary: 'demo: n2 restarted 11 times in 5 minutes'
              description: 'n2 keeps crashing and being restarted by its host. Its clients lose their connections each time, and it provides no redundancy. `paxosctl logs -n n2` shows why it crashes.'
              command: 'paxosctl logs -n n2 --since 15m'
              runbook_url: 'monitoring/RUNBOOK.md#paxosnoderestarting'
      - alertname: PaxosNodeRestarting
        eval_time: 4m
        exp_alerts: []

  - name: 'PaxosDataFolderLost fires immediately'
    interval: 30s
    input_series:
      - {series: 'paxos_data_folder_lost{job="paxos",cluster="demo",node="n2"}', values: '0 0 1'}
    alert_rule_test:
      - alertname: PaxosDataFolderLost
        eval_time: 30s
        exp_alerts: []
      - alertname: PaxosDataFolderLost
        eval_time: 1m
        exp_alerts:
          - exp_labels: {severity: warning, cluster: demo, node: n2}
            exp_annotations:
              summary: 'demo: the data directory of n2 is gone'
              description: 'n2 is still running, but cannot restart. Clients are not affected yet. If the directory was only moved or unmounted, put it back. Otherwise, run `paxosctl member rebuild n2`.'
              command: 'paxosctl status'
              runbook_url: 'monitoring/RUNBOOK.md#paxosdatafolderlost'

  - name: 'PaxosLeaderSlow fires for a busy leader, but not if all nodes wait for a CPU or the leader is idle'
    interval: 30s
    input_series:
      - {series: 'paxos_is_leader{job="paxos",cluster="demo",node="n1"}', values: '1x14'}
      - {series: 'paxos_is_voter{job="paxos",cluster="demo",node="n1"}', values: '1x14'}
      - {series: 'paxos_is_voter{job="paxos",cluster="demo",node="n2"}', values: '1x14'}
      - {series: 'paxos_loop_waiting_ratio{job="paxos",cluster="demo",node="n1"}', values: '0.8x14'}
      - {series: 'paxos_loop_working_ratio{job="paxos",cluster="demo",node="n1"}', values: '0.2x9 0.002x4'}
      - {series: 'paxos_loop_waiting_ratio{job="paxos",cluster="demo",node="n2"}', values: '0x4 0.08x4 0x4'}
      - {series: 'paxos_loop_working_ratio{job="paxos",cluster="demo",node="n2"}', values: '0.03x14'}
    alert_rule_test:
      - alertname: PaxosLeaderSlow
        eval_time: 2m
        exp_alerts:
          - exp_labels: {severity: warning, cluster: demo, node: n1}
            exp_annotations:
              summary: 'demo: the leader n1 is slow'
              description: 'n1 spends 80% of its time waiting for a CPU, while another voter has no such contention. All requests are slow. `paxosctl status` shows which node to pass to `paxosctl member lead`.'
              command: 'paxosctl status'
              runbook_url: 'monitoring/RUNBOOK.md#paxosleaderslow'
      - alertname: PaxosLeaderSlow
        eval_time: 4m
        exp_alerts: []
      - alertname: PaxosLeaderSlow
        eval_time: 7m
        exp_alerts: []

  - name: 'PaxosInodesNearlyUsedUp ignores a file system without a fixed number of inodes'
    interval: 30s
    input_series:
      - {series: 'paxos_data_disk_inodes{job="paxos",cluster="demo",node="n1"}', values: '1000x8'}
      - {series: 'paxos_data_disk_free_inodes{job="paxos",cluster="demo",node="n1"}', values: '500x3 0x4'}
      - {series: 'paxos_data_disk_inodes{job="paxos",cluster="demo",node="n2"}', values: '0x8'}
      - {series: 'paxos_data_disk_free_inodes{job="paxos",cluster="demo",node="n2"}', values: '0x8'}
    alert_rule_test:
      - alertname: PaxosInodesNearlyUsedUp
        eval_time: 90s
        exp_alerts: []
      - alertname: PaxosInodesNearlyUsedUp
        eval_time: 4m
        exp_alerts:
          - exp_labels: {severity: warning, cluster: demo, node: n1}
            exp_annotations:
              summary: 'demo: only 0% of the inodes on n1 are free'
              description: 'Clients are not affected yet. Without free inodes, n1 cannot create files, so its disk is treated as full. Look for large numbers of small files on that disk, and delete them. `paxosctl exec -n n1 -- df -i` shows inode usage.'
              command: 'paxosctl exec -n n1 -- df -i'
              runbook_url: 'monitoring/RUNBOOK.md#paxosinodesnearlyusedup'

  - name: 'PaxosReadOnly replaces the warning that says clients are not affected'
    interval: 30s
    input_series:
      - {series: 'up{job="paxos",cluster="demo",node="n1"}', values: '1x60'}
      - {series: 'paxos_read_only{job="paxos",cluster="demo",node="n1"}', values: '0 0 1x14'}
      - {series: 'paxos_data_disk_size_bytes{job="paxos",cluster="demo",node="n1"}', values: '1000x16'}
      - {series: 'paxos_data_disk_free_bytes{job="paxos",cluster="demo",node="n1"}', values: '0x16'}
    alert_rule_test:
      - alertname: PaxosReadOnly
        eval_time: 30s
        exp_alerts: []
      - alertname: PaxosReadOnly
        eval_time: 7m
        exp_alerts:
          - exp_labels: {severity: critical, outage: PaxosReadOnly, cluster: demo}
            exp_annotations:
              summary: 'demo: read-only: disks are full'
              description: 'Writes that add data are rejected (OOM); reads and DEL still work. `paxosctl status` lists the full disks. Delete unneeded keys, or other files on those disks.'
              command: 'paxosctl status'
              runbook_url: 'monitoring/RUNBOOK.md#paxosreadonly'
      - alertname: PaxosDiskNearlyFull
        eval_time: 7m
        exp_alerts: []

  - name: 'PaxosStoreFull replaces the warning that says clients are not affected'
    interval: 30s
    input_series:
      - {series: 'up{job="paxos",cluster="demo",node="n1"}', values: '1x60'}
      - {series: 'up{job="paxos",cluster="demo",node="n2"}', values: '1x60'}
      - {series: 'paxos_store_limit_bytes{job="paxos",cluster="demo",node="n2"}', values: '1000000x16'}
      - {series: 'paxos_store_bytes{job="paxos",cluster="demo",node="n2"}', values: '950000x2 2000000x13'}
      - {series: 'paxos_store_limit_bytes{job="paxos",cluster="demo",node="n1"}', values: '0x16'}
      - {series: 'paxos_store_bytes{job="paxos",cluster="demo",node="n1"}', values: '2000000x16'}
    alert_rule_test:
      - alertname: PaxosStoreFull
        eval_time: 1m
        exp_alerts: []
      - alertname: PaxosStoreFull
        eval_time: 7m
        exp_alerts:
          - exp_labels: {severity: critical, outage: PaxosStoreFull, cluster: demo, node: n2}
            exp_annotations:
              summary: 'demo: writes are rejected: n2 has reached its memory limit'
              description: 'Writes that add data are rejected (OOM), even if n2 is a follower; reads and DEL still work. Delete keys, or raise `store_bytes_max` and run `paxosctl up -n n2`.'
              command: 'paxosctl debug memory'
              runbook_url: 'monitoring/RUNBOOK.md#paxosstorefull'
      - alertname: PaxosStoreNearlyFull
        eval_time: 7m
        exp_alerts: []

  - name: 'PaxosStoreFull fires if large writes are rejected below the limit, even on another node'
    interval: 30s
    input_series:
      - {series: 'up{job="paxos",cluster="demo",node="n1"}', values: '1x60'}
      - {series: 'up{job="paxos",cluster="demo",node="n2"}', values: '1x60'}
      - {series: 'paxos_store_limit_bytes{job="paxos",cluster="demo",node="n2"}', values: '20000000x16'}
      - {series: 'paxos_store_bytes{job="paxos",cluster="demo",node="n2"}', values: '19800000x16'}
      - {series: 'paxos_limit_refusals_total{job="paxos",cluster="demo",node="n1",limit="data"}', values: '0x10 1+1x5'}
    alert_rule_test:
      - alertname: PaxosStoreFull
        eval_time: 5m
        exp_alerts: []
      - alertname: PaxosStoreFull
        eval_time: 7m
        exp_alerts:
          - exp_labels: {severity: critical, outage: PaxosStoreFull, cluster: demo, node: n2}
            exp_annotations:
              summary: 'demo: writes are rejected: n2 has reached its memory limit'
              description: 'Writes that add data are rejected (OOM), even if n2 is a follower; reads and DEL still work. Delete keys, or raise `store_bytes_max` and run `paxosctl up -n n2`.'
              command: 'paxosctl debug memory'
              runbook_url: 'monitoring/RUNBOOK.md#paxosstorefull'
      - alertname: PaxosStoreNearlyFull
        eval_time: 7m
        exp_alerts: []

  - name: 'a single rejection due to a limit fires PaxosRequestsRefused for ten minutes'
    interval: 30s
    input_series:
      - {series: 'paxos_limit_refusals_total{job="paxos",cluster="demo",node="n2",limit="steps"}', values: '0x3 1x30'}
      - {series: 'paxos_limit_refusals_total{job="paxos",cluster="demo",node="n2",limit="size"}', values: '7x34'}
    alert_rule_test:
      - alertname: PaxosRequestsRefused
        eval_time: 3m
        exp_alerts:
          - exp_labels: {severity: warning, cluster: demo, limit: steps}
            exp_annotations:
              summary: 'demo: requests exceeded the `steps` limit'
              description: 'These requests were rejected and had no effect. Applications may swallow the error and retry them forever. The runbook lists the setting for each limit.'
              command: 'paxosctl call INFO commandstats'
              runbook_url: 'monitoring/RUNBOOK.md#paxosrequestsrefused'
      - alertname: PaxosRequestsRefused
        eval_time: 15m
        exp_alerts: []

  - name: 'PaxosDiskDamaged fires immediately, and keeps firing after the repair'
    interval: 1m
    input_series:
      - {series: 'paxos_damaged_files{job="paxos",cluster="demo",node="n2"}', values: '0 0 1 0x5'}
      - {series: 'paxos_repaired_files_total{job="paxos",cluster="demo",node="n2"}', values: '0 0 0 1x5'}
    alert_rule_test:
      - alertname: PaxosDiskDamaged
        eval_time: 1m
        exp_alerts: []
      - alertname: PaxosDiskDamaged
        eval_time: 2m
        exp_alerts:
          - exp_labels: {severity: warning, cluster: demo, node: n2}
            exp_annotations:
              summary: 'demo: n2 has corrupt data on disk'
              description: 'Clients are not affected. A scrub found corrupt files. The node repairs them from memory, but this disk may fail again. Do not stop the node until `paxosctl status` shows that they are repaired.'
              command: 'paxosctl status'
              runbook_url: 'monitoring/RUNBOOK.md#paxosdiskdamaged'
      - alertname: PaxosDiskDamaged
        eval_time: 8m
        exp_alerts:
          - exp_labels: {severity: warning, cluster: demo, node: n2}
            exp_annotations:
              summary: 'demo: n2 has corrupt data on disk'
              description: 'Clients are not affected. A scrub found corrupt files. The node repairs them from memory, but this disk may fail again. Do not stop the node until `paxosctl status` shows that they are repaired.'
              command: 'paxosctl status'
              runbook_url: 'monitoring/RUNBOOK.md#paxosdiskdamaged'

  - name: 'PaxosLastCopySaved fires immediately, and resolves when its cause is gone'
    interval: 1m
    input_series:
      - {series: 'paxos_last_copy_saved{job="paxos",cluster="demo",node="n2"}', values: '0 0 1 1 0'}
    alert_rule_test:
      - alertname: PaxosLastCopySaved
        eval_time: 1m
        exp_alerts: []
      - alertname: PaxosLastCopySaved
        eval_time: 2m
        exp_alerts:
          - exp_labels: {severity: warning, cluster: demo, node: n2}
            exp_annotations:
              summary: 'demo: n2 saved a state that may hold writes missing from the cluster'
              description: 'Acknowledged writes may be missing, or n2 may merely have been lagging. The cluster may have continued from a stale disk while n2 was offline, so n2 saved its state before installing a snapshot. `paxosctl status` shows the file. The alert resolves when the file is deleted or moved.'
              command: 'paxosctl status'
              runbook_url: 'monitoring/RUNBOOK.md#paxoslastcopysaved'
      - alertname: PaxosLastCopySaved
        eval_time: 4m
        exp_alerts: []

  - name: 'PaxosSnapshotInstallBlocked fires immediately, and resolves when its cause is gone'
    interval: 1m
    input_series:
      - {series: 'paxos_snapshot_install_blocked{job="paxos",cluster="demo",node="n2"}', values: '0 0 1 1 0'}
    alert_rule_test:
      - alertname: PaxosSnapshotInstallBlocked
        eval_time: 1m
        exp_alerts: []
      - alertname: PaxosSnapshotInstallBlocked
        eval_time: 2m
        exp_alerts:
          - exp_labels: {severity: warning, cluster: demo, node: n2}
            exp_annotations:
              summary: 'demo: n2 cannot catch up because it cannot save its state'
              description: 'Clients of the other nodes are not affected as long as those nodes form a quorum. n2 may hold acknowledged writes that are missing from the cluster, so it must save its state before installing a snapshot. `paxosctl status` shows what is preventing this.'
              command: 'paxosctl status'
              runbook_url: 'monitoring/RUNBOOK.md#paxossnapshotinstallblocked'
      - alertname: PaxosSnapshotInstallBlocked
        eval_time: 4m
        exp_alerts: []

  - name: 'PaxosScrubOverdue fires after three days'
    interval: 1m
    input_series:
      - {series: 'paxos_scrub_age_seconds{job="paxos",cluster="demo",node="n2"}', values: '259100+60x3'}
    alert_rule_test:
      - alertname: PaxosScrubOverdue
        eval_time: 1m
        exp_alerts: []
      - alertname: PaxosScrubOverdue
        eval_time: 3m
        exp_alerts:
          - exp_labels: {severity: warning, cluster: demo, node: n2}
            exp_annotations:
              summary: 'demo: n2 has not checked its files for three days'
              description: 'Clients are not affected, but corruption in its files would go undetected until the node restarts. `paxosctl check` runs a scrub now.'
              command: 'paxosctl check -n n2'
              runbook_url: 'monitoring/RUNBOOK.md#paxosscruboverdue'
