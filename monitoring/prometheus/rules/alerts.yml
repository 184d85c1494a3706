# An alert is `critical` if programs fail or get wrong data, or if nobody would notice that. It should
# wake an engineer. All other alerts can wait for working hours.
groups:
  # One outage fires one of these alerts. Causes have a lower `rank` than their symptoms, and an alert is
  # silent while an alert of a lower rank fires, and for 15 s longer. Causes come first in this group, and
  # wait no longer than their symptoms, so they fire first. A pending cause silences nothing: if it comes
  # and goes, it never fires, and only its symptom reports the outage.
  - name: paxos-outages
    rules:
      - alert: PaxosStateDivergence
        # Fires in two cases: a node has reported that the state hash of a peer differs from its own,
        # or all nodes publish the state hash of the same slot, but not the same hash.
        expr: |
          max by (cluster) (increase(paxos_state_hash_mismatches_total[15m])) > 0
          or
          (
            max by (cluster) (paxos_state_hash_low48 and on (cluster, node) up{job="paxos"} == 1)
              != min by (cluster) (paxos_state_hash_low48 and on (cluster, node) up{job="paxos"} == 1)
            and on (cluster)
            max by (cluster) (paxos_state_hash_slot and on (cluster, node) up{job="paxos"} == 1)
              == min by (cluster) (paxos_state_hash_slot and on (cluster, node) up{job="paxos"} == 1)
          )
        labels: {severity: critical, rank: "1"}
        annotations:
          summary: "{{ $labels.cluster }}: nodes hold different data"
          description: "Two nodes of {{ $labels.cluster }} applied the same slots and hold different data. Clients may read wrong values. Stop all writers first, and do not delete any data. The runbook has the next steps."
          command: "paxosctl status"
          runbook_url: "monitoring/RUNBOOK.md#paxosstatedivergence"

      - alert: PaxosQuorumLost
        expr: |
          (cluster:paxos_quorum_headroom:min < 0 or cluster:up:sum == 0)
          unless on (cluster) last_over_time(ALERTS{alertstate="firing",severity="critical",rank="1"}[15s])
        for: 30s
        labels: {severity: critical, rank: "2"}
        annotations:
          summary: "{{ $labels.cluster }}: the quorum is lost"
          description: "Reads and writes fail, because too many voters do not answer, or crash again and again. No acknowledged write is lost."
          command: "paxosctl status"
          runbook_url: "monitoring/RUNBOOK.md#paxosquorumlost"

      - alert: PaxosNoLeader
        expr: |
          cluster:paxos_is_leader:max == 0 and on (cluster) cluster:paxos_quorum_headroom:min >= 0
          unless on (cluster) last_over_time(ALERTS{alertstate="firing",severity="critical",rank=~"[1-2]"}[15s])
        for: 30s
        labels: {severity: critical, rank: "3"}
        annotations:
          summary: "{{ $labels.cluster }}: no leader, although a quorum is up"
          description: "Enough voters of {{ $labels.cluster }} answer Prometheus, but none has led for 30 s. Reads and writes fail with CLUSTERDOWN. `paxosctl check` shows whether the nodes can reach each other."
          command: "paxosctl check"
          runbook_url: "monitoring/RUNBOOK.md#paxosnoleader"

      - alert: PaxosReadOnly
        expr: |
          max by (cluster) (paxos_read_only and on (cluster, node) up{job="paxos"} == 1) == 1
          unless on (cluster) last_over_time(ALERTS{alertstate="firing",severity="critical",rank=~"[1-3]"}[15s])
        for: 30s
        labels: {severity: critical, rank: "4"}
        annotations:
          summary: "{{ $labels.cluster }}: read-only: disks are full"
          description: "Writes that add data are refused (OOM); reads and DEL still work. `paxosctl status` names the disks. Delete keys that are not needed, or other files on these disks."
          command: "paxosctl status"
          runbook_url: "monitoring/RUNBOOK.md#paxosreadonly"

      - alert: PaxosStoreFull
        # The size is compared again, because the recorded series may be from before a restart of Prometheus.
        expr: |
          cluster_node:paxos_store_bytes:full and paxos_store_bytes > 0.9 * paxos_store_limit_bytes
            and on (cluster, node) up{job="paxos"} == 1
          unless on (cluster) last_over_time(ALERTS{alertstate="firing",severity="critical",rank=~"[1-3]"}[15s])
        for: 40s
        labels: {severity: critical, rank: "4"}
        annotations:
          summary: "{{ $labels.cluster }}: writes are refused: {{ $labels.node }} has no memory for more data"
          description: "Writes that add data are refused (OOM), even if {{ $labels.node }} is a follower; reads and DEL still work. Delete keys, or raise `store_bytes_max` and run `paxosctl up -n {{ $labels.node }}`."
          command: "paxosctl status"
          runbook_url: "monitoring/RUNBOOK.md#paxosstorefull"

      - alert: PaxosCertificateExpired
        # The metric is 0 without TLS.
        expr: |
          min by (cluster) (paxos_certificate_expiry_time_seconds > 0 and on (cluster, node) up{job="paxos"} == 1) < time()
          unless on (cluster) last_over_time(ALERTS{alertstate="firing",severity="critical",rank=~"[1-3]"}[15s])
        for: 30s
        labels: {severity: critical, rank: "4"}
        annotations:
          summary: "{{ $labels.cluster }}: the certificate of a node has expired"
          description: "Programs and gateways cannot open new connections to such a node. `paxosctl up` replaces the certificate. If the inventory names your own certificate files, renew them first."
          command: "paxosctl status"
          runbook_url: "monitoring/RUNBOOK.md#paxoscertificateexpired"

      - alert: PaxosChosenStalled
        expr: |
          max by (cluster) (paxos_proposals_pending and on (cluster, node) up{job="paxos"} == 1) > 0
            and on (cluster)
          max by (cluster) (idelta(paxos_chosen_slot[90s]) and on (cluster, node) up{job="paxos"} == 1) == 0
          unless on (cluster) last_over_time(ALERTS{alertstate="firing",severity="critical",rank=~"[1-4]"}[15s])
        for: 30s
        labels: {severity: critical, rank: "5"}
        annotations:
          summary: "{{ $labels.cluster }}: writes are waiting, but no slot is chosen"
          description: "Writes wait, and then fail. No slot was chosen for 30 s. Check the disk of the leader and its links to the other nodes."
          command: "paxosctl status"
          runbook_url: "monitoring/RUNBOOK.md#paxoschosenstalled"

      - alert: PaxosAllGatewaysDown
        # A single gateway may be off together with the programs of its machine.
        expr: |
          count by (cluster) (up{job="paxos-gateway"}) >= 2 and max by (cluster) (up{job="paxos-gateway"}) == 0
          unless on (cluster) last_over_time(ALERTS{alertstate="firing",severity="critical",rank=~"[1-5]"}[15s])
        for: 50s
        labels: {severity: critical, rank: "6"}
        annotations:
          summary: "{{ $labels.cluster }}: all {{ $value }} gateways are down"
          description: "No program that uses a gateway can reach the cluster."
          command: "paxosctl status"
          runbook_url: "monitoring/RUNBOOK.md#paxosallgatewaysdown"

      - alert: PaxosGatewayReachesNoNode
        expr: |
          cluster_instance:paxos_gateway_serving_nodes:state == 0
          unless on (cluster) last_over_time(ALERTS{alertstate="firing",severity="critical",rank=~"[1-5]"}[15s])
        for: 50s
        labels: {severity: critical, rank: "6"}
        annotations:
          summary: "{{ $labels.cluster }}: the gateway at {{ $labels.instance }} reaches no node"
          description: "Its clients wait, and then lose their connections. If `paxosctl status` says that the cluster serves, check the network of this machine."
          command: "paxosctl status"
          runbook_url: "monitoring/RUNBOOK.md#paxosgatewayreachesnonode"

      - alert: PaxosGatewayDead
        # Only an installed monitor knows whether the machine runs, and with it probably its programs.
        expr: |
          up{job="paxos-gateway"} == 0 and on (cluster, gateway) paxos_monitor_gateway_host_up == 1
          unless on (cluster) last_over_time(ALERTS{alertstate="firing",severity="critical",rank=~"[1-6]"}[15s])
        for: 50s
        labels: {severity: critical, rank: "7"}
        annotations:
          summary: "{{ $labels.cluster }}: the gateway {{ $labels.gateway }} is stopped or frozen, but its machine runs"
          description: "Programs on this machine cannot reach the cluster."
          command: "paxosctl logs -n {{ $labels.gateway }} --since 15m"
          runbook_url: "monitoring/RUNBOOK.md#paxosgatewaydead"

      - alert: PaxosRequestsKeepFailing
        expr: |
          cluster_limit:paxos_limit_refusals:rate25s > 0
          unless on (cluster) last_over_time(ALERTS{alertstate="firing",severity="critical",rank=~"[1-6]"}[15s])
        for: 50s
        labels: {severity: critical, rank: "7"}
        annotations:
          summary: "{{ $labels.cluster }}: requests exceed the limit `{{ $labels.limit }}` again and again"
          description: "Programs get errors for these requests. A queue whose script always fails has stopped. The runbook names the setting for each limit."
          command: "paxosctl call INFO commandstats"
          runbook_url: "monitoring/RUNBOOK.md#paxosrequestskeepfailing"

      - alert: PaxosClientsRefused
        expr: |
          up{job=~"paxos|paxos-gateway"} == 1
            and on (job, instance)
          (
            (rate(paxos_client_rejections_total[25s]) or irate(paxos_client_rejections_total[90s])) > 0
            or rate(paxos_client_evictions_total[25s]) or irate(paxos_client_evictions_total[90s])
            or rate(paxos_gateway_closed_clients_total{reason=~"too_many_clients|memory|refused|no_service"}[25s])
            or irate(paxos_gateway_closed_clients_total{reason=~"too_many_clients|memory|refused|no_service"}[90s])
          ) > 0
          unless on (cluster) last_over_time(ALERTS{alertstate="firing",severity="critical",rank=~"[1-7]"}[15s])
        for: 50s
        labels: {severity: critical, rank: "8"}
        annotations:
          summary: "{{ $labels.cluster }}: {{ or $labels.node $labels.gateway $labels.instance }} refuses or closes clients again and again"
          description: "Programs cannot connect, or lose their connections. Usually there are too many clients, or they need too much memory."
          command: "paxosctl {{ with or $labels.node $labels.gateway }}logs -n {{ . }} --since 15m{{ else }}status{{ end }}"
          runbook_url: "monitoring/RUNBOOK.md#paxosclientsrefused"

      - alert: PaxosClientErrors
        # Commands wait before they fail, so they are few. Successes at other nodes, or from before the
        # fault, must not hide them.
        expr: |
          cluster_node:paxos_client_requests:failed_rate25s / (
            cluster_node:paxos_client_requests:failed_rate25s
            + sum by (cluster, node) (irate(paxos_client_requests_total{op=~"read|write",code="ok"}[90s]))
          ) > 0.01
            and on (cluster, node) up{job="paxos"} == 1
          unless on (cluster) last_over_time(ALERTS{alertstate="firing",severity="critical",rank=~"[1-8]"}[15s])
        for: 50s
        labels: {severity: critical, rank: "9"}
        annotations:
          summary: "{{ $labels.cluster }}: {{ $value | humanizePercentage }} of the commands at {{ $labels.node }} fail"
          description: "Clients get errors, because this node is cut off, far behind or overloaded. Invalid commands are not counted. The dashboard shows the error codes, and the runbook explains them."
          command: "paxosctl status"
          runbook_url: "monitoring/RUNBOOK.md#paxosclienterrors"

      - alert: PaxosMonitorBlind
        # It has no rank, because it is neither a cause nor a symptom. Without targets, old samples name the cluster.
        expr: |
          group by (cluster) (up{job="paxos"} == 1)
            unless on (cluster) (paxos_chosen_slot and on (cluster, node) up{job="paxos"} == 1)
          or
          (group by (cluster) (last_over_time(up{job="paxos"}[6h])) or on () vector(1)) and on () absent(up{job="paxos"})
        for: 45s
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.cluster }}{{ if not $labels.cluster }}all clusters{{ end }}: Prometheus gets the metrics of no node"
          description: "Programs may fail without any other alert. Either `scrape_from` lacks the machine of Prometheus, or Prometheus has no target files, or its disk is full."
          command: "paxosctl status"
          runbook_url: "monitoring/RUNBOOK.md#paxosmonitorblind"

  - name: paxos-availability
    rules:
      - alert: PaxosNodeDown
        expr: up{job="paxos"} == 0
        for: 30s
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.cluster }}: {{ $labels.node }} is down"
          description: "{{ $labels.node }} on {{ $labels.host }} has not answered for 30 s. Clients of the other nodes notice at most a short pause while these form a quorum. `paxosctl logs -n {{ $labels.node }}` shows the reason, and `paxosctl restart -n {{ $labels.node }}` starts the node, also if it is frozen."
          command: "paxosctl logs -n {{ $labels.node }} --since 15m"
          runbook_url: "monitoring/RUNBOOK.md#paxosnodedown"

      - alert: PaxosNodeRestarting
        # The node is often down when Prometheus reads it, so use the readings of a whole minute.
        expr: max_over_time(paxos_recent_restarts[1m]) >= 3
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.cluster }}: {{ $labels.node }} restarted {{ $value }} times in 5 minutes"
          description: "{{ $labels.node }} crashes, and its host starts it again. Clients of {{ $labels.node }} lose their connections each time, and {{ $labels.node }} cannot replace a failed node. `paxosctl logs -n {{ $labels.node }}` shows why it crashes."
          command: "paxosctl logs -n {{ $labels.node }} --since 15m"
          runbook_url: "monitoring/RUNBOOK.md#paxosnoderestarting"

      - alert: PaxosDataFolderLost
        expr: paxos_data_folder_lost == 1
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.cluster }}: the data folder of {{ $labels.node }} is gone"
          description: "{{ $labels.node }} still runs, but cannot start again. Clients notice nothing yet. If the folder was only moved or unmounted, put it back. Otherwise run `paxosctl member rebuild {{ $labels.node }}`."
          command: "paxosctl status"
          runbook_url: "monitoring/RUNBOOK.md#paxosdatafolderlost"

      - alert: PaxosDiskDamaged
        expr: paxos_damaged_files > 0 or increase(paxos_repaired_files_total[1d]) > 0
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.cluster }}: the disk of {{ $labels.node }} has damaged data"
          description: "Clients notice nothing. A scrub has found damaged files. The node repairs them from its memory, but this disk may fail again. Do not stop the node before `paxosctl status` says that they are repaired."
          command: "paxosctl status"
          runbook_url: "monitoring/RUNBOOK.md#paxosdiskdamaged"

      - alert: PaxosLastCopySaved
        expr: paxos_last_copy_saved == 1
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.cluster }}: {{ $labels.node }} has saved a state that may hold writes which the cluster does not have"
          description: "Clients may miss acknowledged writes, or {{ $labels.node }} was only lagging. The cluster may have continued from a stale disk while {{ $labels.node }} was away, so {{ $labels.node }} saved its state before it installed a snapshot. `paxosctl status` names the file. The alert ends when the file is deleted or moved."
          command: "paxosctl status"
          runbook_url: "monitoring/RUNBOOK.md#paxoslastcopysaved"

      - alert: PaxosSnapshotInstallBlocked
        expr: paxos_snapshot_install_blocked == 1
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.cluster }}: {{ $labels.node }} does not catch up, because it cannot save its state"
          description: "Clients of the other nodes notice nothing while these form a quorum. The state of {{ $labels.node }} may hold acknowledged writes that the cluster does not have, so {{ $labels.node }} must save it before it installs a snapshot. `paxosctl status` says what prevents this."
          command: "paxosctl status"
          runbook_url: "monitoring/RUNBOOK.md#paxossnapshotinstallblocked"

      - alert: PaxosScrubOverdue
        expr: paxos_scrub_age_seconds > 3 * 24 * 3600
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.cluster }}: {{ $labels.node }} has not checked its files for three days"
          description: "Clients notice nothing. Damage to its files would stay unnoticed until its next start. `paxosctl check` runs a scrub now."
          command: "paxosctl check -n {{ $labels.node }}"
          runbook_url: "monitoring/RUNBOOK.md#paxosscruboverdue"

      - alert: PaxosQuorumAtRisk
        # With one or two voters, this is always so. Do not report it.
        expr: cluster:paxos_quorum_headroom:min == 0 and on (cluster) cluster:paxos_voters:max > 2
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.cluster }}: if one more voter fails, reads and writes stop"
          description: "The voters of {{ $labels.cluster }} that answer are just enough for a quorum. Clients notice nothing yet. Run `paxosctl status`, and repair the voters that it names. Postpone restarts and upgrades."
          command: "paxosctl status"
          runbook_url: "monitoring/RUNBOOK.md#paxosquorumatrisk"

      - alert: PaxosMetricsAbsent
        expr: up{job="paxos"} == 1 unless on (cluster, node) paxos_chosen_slot
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.cluster }}: {{ $labels.node }} answers, but without Paxos metrics"
          description: "No other alert can fire for this node, even if clients get errors. Either `scrape_from` lacks the machine of Prometheus, or another program uses the HTTP port of the node."
          command: "paxosctl status"
          runbook_url: "monitoring/RUNBOOK.md#paxosmetricsabsent"

  - name: paxos-leadership
    rules:
      - alert: PaxosTwoLeaders
        # For a moment, an old and a new leader may both lead. So count only leaders of the highest round.
        expr: |
          count by (cluster) (
            paxos_is_leader == 1
              and on (cluster, node)
            (paxos_ballot_round == on (cluster) group_left () max by (cluster) (paxos_ballot_round))
          ) > 1
        for: 30s
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.cluster }}: {{ $value }} nodes lead at the same time"
          description: "The leaders of {{ $labels.cluster }} do not know of each other. Clients of some nodes may wait or get errors. No data is lost, because only one leader can have a quorum. Look for a link that works in one direction only."
          command: "paxosctl check"
          runbook_url: "monitoring/RUNBOOK.md#paxostwoleaders"

      - alert: PaxosFrequentLeaderChanges
        expr: round(cluster:paxos_failovers:increase15m) >= 4
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.cluster }}: {{ $value }} unplanned leader changes in 15 minutes"
          description: "At each change, clients wait for a few hundred milliseconds. Look for crashes, slow syncs, lost packets or overloaded CPUs."
          command: "paxosctl logs --since 15m"
          runbook_url: "monitoring/RUNBOOK.md#paxosfrequentleaderchanges"

      - alert: PaxosPreemptionStorm
        expr: sum by (cluster) (increase(paxos_preemptions_total[5m])) > 20
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.cluster }}: candidates keep interrupting each other's elections"
          description: "Within 5 minutes, {{ $value | humanize }} ballots were ended by higher ones. Clients wait or get errors until a leader is elected. Look for links that are slower than the preset allows, or that work in one direction only."
          command: "paxosctl check"
          runbook_url: "monitoring/RUNBOOK.md#paxospreemptionstorm"

  - name: paxos-replication
    rules:
      - alert: PaxosFollowerLagging
        # Both limits are needed. With many writes, 1 000 slots are a short time. With few writes, a
        # follower can be seconds behind because of a single slot.
        expr: cluster_node:paxos_replication_lag_slots:max > 1000 and cluster_node:paxos_replication_lag_seconds:max > 5
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.cluster }}: {{ $labels.node }} is {{ $value | humanize }} slots behind"
          description: "Clients of {{ $labels.node }} wait or get errors, and {{ $labels.node }} cannot replace a failed node until it has caught up. If the lag does not shrink, check the disk of {{ $labels.node }} and its link to the leader."
          command: "paxosctl status"
          runbook_url: "monitoring/RUNBOOK.md#paxosfollowerlagging"

      - alert: PaxosFollowerStuck
        expr: |
          cluster_node:paxos_replication_lag_slots:max > 0
            and on (cluster, node)
          label_replace(
            max by (cluster, peer) (changes(paxos_peer_acked_slot[2m]) and on (cluster, node) (paxos_is_leader == 1)),
            "node", "$1", "peer", "(.*)"
          ) == 0
            and on (cluster, node)
          up{job="paxos"} == 1
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.cluster }}: {{ $labels.node }} is up but does not catch up"
          description: "{{ $labels.node }} lacks {{ $value | humanize }} slots and has acknowledged none for minutes. Clients of {{ $labels.node }} wait or get errors, and {{ $labels.node }} cannot replace a failed node. `paxosctl logs -n {{ $labels.node }}` shows the reason."
          command: "paxosctl logs -n {{ $labels.node }} --since 15m"
          runbook_url: "monitoring/RUNBOOK.md#paxosfollowerstuck"

      - alert: PaxosWritersSlowed
        # The value is the lag of the follower in slots, as the leader knows it.
        expr: |
          cluster_node:paxos_replication_lag_slots:max
            and on (cluster, node)
          label_replace(
            max by (cluster, peer) (paxos_writers_slowed and on (cluster, node) (paxos_is_leader == 1)),
            "node", "$1", "peer", "(.*)"
          ) == 1
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.cluster }}: writers are throttled because {{ $labels.node }} lacks {{ $value | humanize }} slots"
          description: "Writes take longer; reads do not. {{ $labels.node }} receives data more slowly than clients write, so it would never catch up if the leader did not throttle writers. Check the disk of {{ $labels.node }} and its link to the leader."
          command: "paxosctl status"
          runbook_url: "monitoring/RUNBOOK.md#paxoswritersslowed"

      # A fenced node has stopped, so its peers report it.
      - alert: PaxosNodeFenced
        expr: max by (cluster, node) (label_replace(paxos_peer_older_copy, "node", "$1", "peer", "(.*)")) == 1
        for: 30s
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.cluster }}: {{ $labels.node }} has forgotten votes, and does not count for the quorum"
          description: "The data folder of {{ $labels.node }} is an older copy. Clients of the other nodes notice nothing while these form a quorum. A restart does not help. Run `paxosctl status`: it names the command that rebuilds the node."
          command: "paxosctl status"
          runbook_url: "monitoring/RUNBOOK.md#paxosnodefenced"

      - alert: PaxosMemberRefused
        expr: max by (cluster, node, peer) (paxos_peer_refused) == 1 unless on (cluster, peer) paxos_peer_older_copy == 1
        for: 30s
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.cluster }}: {{ $labels.node }} and {{ $labels.peer }} refuse to connect to each other"
          description: "{{ $labels.node }} or {{ $labels.peer }} runs twice, or an older copy of its disk was restored. Clients of the other nodes notice nothing while these form a quorum. Run `paxosctl status`: it says which node is a copy."
          command: "paxosctl status"
          runbook_url: "monitoring/RUNBOOK.md#paxosmemberrefused"

      - alert: PaxosLogHoles
        expr: min_over_time(paxos_log_holes[1m]) > 0
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.cluster }}: {{ $labels.node }} lacks {{ $value }} slots in the middle of its log"
          description: "{{ $labels.node }} cannot apply later slots until it has received the missing ones. Clients of {{ $labels.node }} wait; other clients notice nothing. `paxosctl logs -n {{ $labels.node }}` shows the reason."
          command: "paxosctl logs -n {{ $labels.node }} --since 15m"
          runbook_url: "monitoring/RUNBOOK.md#paxoslogholes"

  - name: paxos-speed
    rules:
      - alert: PaxosSyncSlow
        expr: histogram_quantile(0.99, sum by (cluster, node, le) (rate(paxos_journal_sync_duration_seconds_bucket[5m]))) > 0.1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.cluster }}: syncs on {{ $labels.node }} take {{ $value | humanizeDuration }} (p99)"
          description: "The disk of {{ $labels.node }} is slow. Writes become slow only if the quorum needs this disk. While a sync takes longer than half a second, {{ $labels.node }} accepts no writes. Look for other programs that use the disk. If {{ $labels.node }} is the leader, run `paxosctl member lead`."
          command: "paxosctl check -n {{ $labels.node }}"
          runbook_url: "monitoring/RUNBOOK.md#paxossyncslow"

      - alert: PaxosLeaderSlow
        # If all nodes wait for a processor, another leader would not help.
        expr: |
          (paxos_loop_waiting_ratio >= 0.5 and paxos_loop_working_ratio >= 0.01 and paxos_is_leader == 1)
            and on (cluster)
          (paxos_loop_waiting_ratio <= clamp_max(paxos_loop_working_ratio, 0.1) and paxos_is_voter == 1)
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.cluster }}: {{ $labels.node }} leads but is slow"
          description: "{{ $labels.node }} waits for a processor {{ $value | humanizePercentage }} of the time, and another voter does not. All requests are slow. Run `paxosctl status`: it names the node for `paxosctl member lead`."
          command: "paxosctl status"
          runbook_url: "monitoring/RUNBOOK.md#paxosleaderslow"

      - alert: PaxosCommitSlow
        expr: cluster:paxos_commit_duration_seconds:p99_5m > 0.5
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.cluster }}: writes take {{ $value | humanizeDuration }} until they are chosen (p99)"
          description: "Clients wait for their writes. Each write needs one round trip and the syncs of a quorum. The dashboard shows which of the two is slow."
          command: "paxosctl status"
          runbook_url: "monitoring/RUNBOOK.md#paxoscommitslow"

      - alert: PaxosPeerSlow
        expr: histogram_quantile(0.99, sum by (cluster, node, peer, le) (rate(paxos_peer_round_trip_seconds_bucket[5m]))) > 0.2
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.cluster }}: the round trip from {{ $labels.node }} to {{ $labels.peer }} takes {{ $value | humanizeDuration }} (p99)"
          description: "Writes become slow if the quorum needs this link. The network or one of the two nodes is slow. If a node is slow to all its peers, check that node, not the network."
          command: "paxosctl check -n {{ $labels.node }}"
          runbook_url: "monitoring/RUNBOOK.md#paxospeerslow"

      - alert: PaxosRequestsRefused
        # One refusal is enough, because libraries hide errors. Steady refusals fire PaxosRequestsKeepFailing.
        expr: sum by (cluster, limit) (increase(paxos_limit_refusals_total[10m])) > 0
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.cluster }}: requests exceed the limit `{{ $labels.limit }}`"
          description: "These requests have changed nothing. Their programs may hide the error, and repeat them for ever. The runbook names the setting for each limit."
          command: "paxosctl call INFO commandstats"
          runbook_url: "monitoring/RUNBOOK.md#paxosrequestsrefused"

  - name: paxos-host
    rules:
      - alert: PaxosDiskFullSoon
        # Ignore nodes without data from 30 minutes ago: a new node writes its first files quickly.
        expr: predict_linear(paxos_data_disk_free_bytes[1h], 4 * 3600) < 0 and paxos_data_disk_free_bytes offset 30m
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.cluster }}: the disk of {{ $labels.node }} will be full within 4 hours"
          description: "This is an estimate from the last hour. Clients notice nothing yet. Later, writes that add data are refused (OOM); reads and DEL still work. Free some space, but never delete files of the data directory."
          command: "paxosctl exec -n {{ $labels.node }} -- df -h"
          runbook_url: "monitoring/RUNBOOK.md#paxosdiskfullsoon"

      - alert: PaxosDiskNearlyFull
        # Also fires for a disk that fills slowly. PaxosDiskFullSoon looks only four hours ahead.
        expr: paxos_data_disk_free_bytes / (paxos_data_disk_size_bytes > 0) < 0.1 unless on (cluster) paxos_read_only == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.cluster }}: only {{ $value | humanizePercentage }} of the disk of {{ $labels.node }} is free"
          description: "Clients notice nothing yet. Writes that add data are refused (OOM) when the disk of the leader is full, or the disks of too many followers. Free some space, but never delete files of the data directory."
          command: "paxosctl exec -n {{ $labels.node }} -- df -h"
          runbook_url: "monitoring/RUNBOOK.md#paxosdisknearlyfull"

      - alert: PaxosCertificateExpiresSoon
        # The metric is 0 without TLS. The alert keeps firing after the certificate has expired.
        expr: (paxos_certificate_expiry_time_seconds > 0) - time() < 30 * 86400
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.cluster }}: the certificate of {{ $labels.node }} expires within 30 days, or has expired"
          description: "Clients refuse new connections to {{ $labels.node }} when its certificate has expired. `paxosctl up` replaces it without a restart. If the inventory names your own certificate files, renew them first."
          command: "paxosctl up --dry-run"
          runbook_url: "monitoring/RUNBOOK.md#paxoscertificateexpiressoon"

      - alert: PaxosBackupTooOld
        # Without any success, the time is 0, so the age is above 1e9 s.
        expr: time() - max by (cluster) (paxos_backup_time_seconds) > 2 * max by (cluster) (paxos_backup_interval_seconds > 0)
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.cluster }}: {{ if gt $value 1e9 }}no backup has succeeded yet{{ else }}the newest backup is {{ $value | humanizeDuration }} old{{ end }}"
          description: "If the cluster is lost now, all writes since its newest backup are lost. `paxosctl status` shows why backups fail. `paxosctl backup` saves the data on your machine."
          command: "paxosctl status"
          runbook_url: "monitoring/RUNBOOK.md#paxosbackuptooold"

      - alert: PaxosBackupFailed
        expr: paxos_backup_failed == 1
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.cluster }}: the last backup of {{ $labels.node }} has failed: {{ $labels.kind }}"
          description: "Clients notice nothing. Other voters step in, unless they fail too. `paxosctl status` shows the error of the command, and the age of the newest backup."
          command: "paxosctl status"
          runbook_url: "monitoring/RUNBOOK.md#paxosbackupfailed"

      - alert: PaxosInodesNearlyUsedUp
        expr: paxos_data_disk_free_inodes / (paxos_data_disk_inodes > 0) < 0.1
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.cluster }}: only {{ $value | humanizePercentage }} of the inodes of {{ $labels.node }} are free"
          description: "Clients notice nothing yet. Without inodes, {{ $labels.node }} can create no files, so its disk counts as full. Look for many small files on that disk, and delete them. `paxosctl exec -n {{ $labels.node }} -- df -i` shows the disks."
          command: "paxosctl exec -n {{ $labels.node }} -- df -i"
          runbook_url: "monitoring/RUNBOOK.md#paxosinodesnearlyusedup"

      - alert: PaxosStoreNearlyFull
        # A limit of 0 means no limit. At the limit, PaxosStoreFull fires instead.
        expr: paxos_store_bytes / (paxos_store_limit_bytes > 0) > 0.9 unless cluster_node:paxos_store_bytes:full
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.cluster }}: the data uses {{ $value | humanizePercentage }} of the memory limit of {{ $labels.node }}"
          description: "Large writes may be refused already. At 100%, the leader refuses writes that add data (OOM), even if {{ $labels.node }} is a follower: the smallest limit of all connected nodes counts. Delete keys, or add memory and raise `store_bytes_max` on every node."
          command: "paxosctl status"
          runbook_url: "monitoring/RUNBOOK.md#paxosstorenearlyfull"

      - alert: PaxosSnapshotStale
        expr: |
          (
            increase(paxos_snapshots_total{kind="write",result="failed"}[30m]) > 0
              and on (cluster, node)
            increase(paxos_snapshots_total{kind="write",result="ok"}[30m]) == 0
          )
          or
          (
            paxos_journal_bytes > 2 * 1024 * 1024 * 1024
              unless on (cluster, node)
            paxos_journal_bytes < 4 * max_over_time(paxos_store_bytes[1d])
          )
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.cluster }}: {{ $labels.node }} cannot shorten its journal"
          description: "{{ $labels.node }} writes no snapshots, or they fail. Clients notice nothing, but the journal fills the disk, and a restart takes longer. Check the free space, and look for failed snapshots in `paxosctl logs -n {{ $labels.node }}`."
          command: "paxosctl logs -n {{ $labels.node }} --since 1h"
          runbook_url: "monitoring/RUNBOOK.md#paxossnapshotstale"

      - alert: PaxosClockSkew
        # Compare the clock of each node with the clock of Prometheus at the same scrape.
        expr: |
          max by (cluster) (paxos_node_time_seconds - timestamp(paxos_node_time_seconds))
          -
          min by (cluster) (paxos_node_time_seconds - timestamp(paxos_node_time_seconds))
          > 0.5
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.cluster }}: the clocks of the nodes differ by {{ $value | humanizeDuration }}"
          description: "After a change of leader, keys may expire too early or too late. Nothing else depends on wall clocks. Repair NTP on the host whose clock differs; the dashboard shows which one it is."
          command: "paxosctl check"
          runbook_url: "monitoring/RUNBOOK.md#paxosclockskew"

      - alert: PaxosVersionSkew
        # The label `build` differs even between two builds of the same version. The programs for two
        # architectures are always two builds, so compare only the builds for the same architecture.
        expr: |
          count by (cluster) (count by (cluster, version, build) (paxos_build_info)) > 1
        for: 30m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.cluster }}: the nodes run {{ $value }} different builds"
          description: "An upgrade started half an hour ago and is not finished. Clients notice nothing. `paxosctl up --dry-run` shows the remaining steps, and `paxosctl up` executes them."
          command: "paxosctl up --dry-run"
          runbook_url: "monitoring/RUNBOOK.md#paxosversionskew"

      - alert: PaxosChaosActive
        expr: max by (cluster, node, kind) (paxos_chaos_active) == 1
        labels: {severity: info}
        annotations:
          summary: "{{ $labels.cluster }}: fault `{{ $labels.kind }}` is injected into {{ $labels.node }} on purpose"
          description: "A test or an operator has started this fault. It may slow clients down and cause other alerts. It ends by itself. The runbook has the command that ends it at once."
          command: "paxosctl logs -n {{ $labels.node }} --since 15m"
          runbook_url: "monitoring/RUNBOOK.md#paxoschaosactive"

  - name: paxos-gateways
    rules:
      - alert: PaxosGatewayDown
        expr: up{job="paxos-gateway"} == 0
        for: 30s
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.cluster }}: the gateway at {{ $labels.instance }} is down"
          description: "Programs on this machine cannot reach the cluster. `paxosctl status` shows the state of the gateway."
          command: "paxosctl status"
          runbook_url: "monitoring/RUNBOOK.md#paxosgatewaydown"
