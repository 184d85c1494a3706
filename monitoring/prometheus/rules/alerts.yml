# Edit only the `#>` lines of a rule, which are written as if each series occurred once. Then run
# `UPDATE=1 cargo test -p monitoring robust`, which generates `expr`. See tests/rules/robust.rs.
#
# An alert is `critical` if applications are failing or reading wrong data, or if that would go undetected.
# Critical alerts should page an engineer. All others can wait until working hours.
groups:
  # One outage usually fires several of these alerts, and Alertmanager sends only the cause: see
  # alertmanager/inhibit-rules.yml. A cause has the label `outage`, and comes before its symptoms. Its `for`
  # is at least 10 s shorter than theirs, because targets are scraped and rules evaluated at different times.
  - name: paxos-outages
    interval: 5s
    rules:
      - alert: PaxosStateDivergence
        # Fires if a node reports that a peer's state hash differs from its own, or if all nodes publish a
        # state hash for the same slot and the hashes differ.
        #> max by (cluster) (increase(paxos_state_hash_mismatches_total[15m])) > 0
        #> or
        #> (
        #>   max by (cluster) (paxos_state_hash_low48 and on (cluster, node) up == 1)
        #>     != min by (cluster) (paxos_state_hash_low48 and on (cluster, node) up == 1)
        #>   and on (cluster)
        #>   max by (cluster) (paxos_state_hash_slot and on (cluster, node) up == 1)
        #>     == min by (cluster) (paxos_state_hash_slot and on (cluster, node) up == 1)
        #> )
        expr: 'max by (cluster) (max by (cluster, node) (increase(paxos_state_hash_mismatches_total{job="paxos"}[15m]))) > 0 or ( max by (cluster) (max by (cluster, node) ((paxos_state_hash_low48{job="paxos"} unless timestamp(paxos_state_hash_low48{job="paxos"}) < on (cluster, node) group_left () max by (cluster, node) (timestamp(paxos_state_hash_low48{job="paxos"}) or max by (cluster, node) (timestamp(up{job="paxos"})) - 35))) and on (cluster, node) max by (cluster, node) ((up{job="paxos"} unless timestamp(up{job="paxos"}) < on (cluster, node) group_left () max by (cluster, node) (timestamp(up{job="paxos"}) - 35))) == 1) != min by (cluster) (max by (cluster, node) ((paxos_state_hash_low48{job="paxos"} unless timestamp(paxos_state_hash_low48{job="paxos"}) < on (cluster, node) group_left () max by (cluster, node) (timestamp(paxos_state_hash_low48{job="paxos"}) or max by (cluster, node) (timestamp(up{job="paxos"})) - 35))) and on (cluster, node) max by (cluster, node) ((up{job="paxos"} unless timestamp(up{job="paxos"}) < on (cluster, node) group_left () max by (cluster, node) (timestamp(up{job="paxos"}) - 35))) == 1) and on (cluster) max by (cluster) (max by (cluster, node) ((paxos_state_hash_slot{job="paxos"} unless timestamp(paxos_state_hash_slot{job="paxos"}) < on (cluster, node) group_left () max by (cluster, node) (timestamp(paxos_state_hash_slot{job="paxos"}) or max by (cluster, node) (timestamp(up{job="paxos"})) - 35))) and on (cluster, node) max by (cluster, node) ((up{job="paxos"} unless timestamp(up{job="paxos"}) < on (cluster, node) group_left () max by (cluster, node) (timestamp(up{job="paxos"}) - 35))) == 1) == min by (cluster) (max by (cluster, node) ((paxos_state_hash_slot{job="paxos"} unless timestamp(paxos_state_hash_slot{job="paxos"}) < on (cluster, node) group_left () max by (cluster, node) (timestamp(paxos_state_hash_slot{job="paxos"}) or max by (cluster, node) (timestamp(up{job="paxos"})) - 35))) and on (cluster, node) max by (cluster, node) ((up{job="paxos"} unless timestamp(up{job="paxos"}) < on (cluster, node) group_left () max by (cluster, node) (timestamp(up{job="paxos"}) - 35))) == 1) )'
        labels: {severity: critical, outage: PaxosStateDivergence}
        annotations:
          summary: "{{ $labels.cluster }}: nodes have diverged"
          description: "Two nodes of {{ $labels.cluster }} applied the same slots but have different data. Clients may read wrong values. Stop all writers first, and do not delete any data. See the runbook for the next steps."
          command: "paxosctl status"
          runbook_url: "monitoring/RUNBOOK.md#paxosstatedivergence"

      - alert: PaxosQuorumLost
        #> cluster:paxos_quorum_headroom:min < 0 or cluster:up:sum == 0
        expr: 'cluster:paxos_quorum_headroom:min < 0 or cluster:up:sum == 0'
        for: 30s
        labels: {severity: critical, outage: PaxosQuorumLost}
        annotations:
          summary: "{{ $labels.cluster }}: quorum lost"
          description: "Reads and writes are failing because too many voters are not responding or keep crashing. No acknowledged write is lost."
          command: "paxosctl status"
          runbook_url: "monitoring/RUNBOOK.md#paxosquorumlost"

      - alert: PaxosNoLeader
        #> cluster:paxos_is_leader:max == 0 and on (cluster) cluster:paxos_quorum_headroom:min >= 0
        expr: 'cluster:paxos_is_leader:max == 0 and on (cluster) cluster:paxos_quorum_headroom:min >= 0'
        for: 30s
        labels: {severity: critical, outage: PaxosNoLeader}
        annotations:
          summary: "{{ $labels.cluster }}: no leader, although a quorum is up"
          description: "Enough voters of {{ $labels.cluster }} are responding to Prometheus, but there has been no leader for 30 s. Reads and writes are failing with CLUSTERDOWN. `paxosctl check` shows whether the nodes can reach each other."
          command: "paxosctl check"
          runbook_url: "monitoring/RUNBOOK.md#paxosnoleader"

      - alert: PaxosReadOnly
        #> max by (cluster) (paxos_read_only and on (cluster, node) up == 1) == 1
        expr: 'max by (cluster) (max by (cluster, node) ((paxos_read_only{job="paxos"} unless timestamp(paxos_read_only{job="paxos"}) < on (cluster, node) group_left () max by (cluster, node) (timestamp(paxos_read_only{job="paxos"}) or max by (cluster, node) (timestamp(up{job="paxos"})) - 35))) and on (cluster, node) max by (cluster, node) ((up{job="paxos"} unless timestamp(up{job="paxos"}) < on (cluster, node) group_left () max by (cluster, node) (timestamp(up{job="paxos"}) - 35))) == 1) == 1'
        for: 30s
        labels: {severity: critical, outage: PaxosReadOnly}
        annotations:
          summary: "{{ $labels.cluster }}: read-only: disks are full"
          description: "Writes that add data are rejected (OOM); reads and DEL still work. `paxosctl status` lists the full disks. Delete unneeded keys, or other files on those disks."
          command: "paxosctl status"
          runbook_url: "monitoring/RUNBOOK.md#paxosreadonly"

      - alert: PaxosStoreFull
        # Check the size again, because the recorded series may predate a Prometheus restart.
        #> cluster_node:paxos_store_bytes:full and paxos_store_bytes > 0.9 * paxos_store_limit_bytes
        #>   and on (cluster, node) up == 1
        expr: 'cluster_node:paxos_store_bytes:full and max by (cluster, node) ((paxos_store_bytes{job="paxos"} unless timestamp(paxos_store_bytes{job="paxos"}) < on (cluster, node) group_left () max by (cluster, node) (timestamp(paxos_store_bytes{job="paxos"}) or max by (cluster, node) (timestamp(up{job="paxos"})) - 35))) > 0.9 * max by (cluster, node) ((paxos_store_limit_bytes{job="paxos"} unless timestamp(paxos_store_limit_bytes{job="paxos"}) < on (cluster, node) group_left () max by (cluster, node) (timestamp(paxos_store_limit_bytes{job="paxos"}) or max by (cluster, node) (timestamp(up{job="paxos"})) - 35))) and on (cluster, node) max by (cluster, node) ((up{job="paxos"} unless timestamp(up{job="paxos"}) < on (cluster, node) group_left () max by (cluster, node) (timestamp(up{job="paxos"}) - 35))) == 1'
        for: 40s
        labels: {severity: critical, outage: PaxosStoreFull}
        annotations:
          summary: "{{ $labels.cluster }}: writes are rejected: {{ $labels.node }} has reached its memory limit"
          description: "Writes that add data are rejected (OOM), even if {{ $labels.node }} is a follower; reads and DEL still work. Delete keys, or raise `store_bytes_max` and run `paxosctl up -n {{ $labels.node }}`."
          command: "paxosctl debug memory"
          runbook_url: "monitoring/RUNBOOK.md#paxosstorefull"

      - alert: PaxosCertificateExpired
        # The metric is 0 without TLS.
        #> min by (cluster) (paxos_certificate_expiry_time_seconds > 0 and on (cluster, node) up == 1) < time()
        expr: 'min by (cluster) (max by (cluster, node) ((paxos_certificate_expiry_time_seconds{job="paxos"} unless timestamp(paxos_certificate_expiry_time_seconds{job="paxos"}) < on (cluster, node) group_left () max by (cluster, node) (timestamp(paxos_certificate_expiry_time_seconds{job="paxos"}) or max by (cluster, node) (timestamp(up{job="paxos"})) - 35))) > 0 and on (cluster, node) max by (cluster, node) ((up{job="paxos"} unless timestamp(up{job="paxos"}) < on (cluster, node) group_left () max by (cluster, node) (timestamp(up{job="paxos"}) - 35))) == 1) < time()'
        for: 30s
        labels: {severity: critical, outage: PaxosCertificateExpired}
        annotations:
          summary: "{{ $labels.cluster }}: a node's certificate has expired"
          description: "Applications and gateways cannot open new connections to that node. `paxosctl up` replaces the certificate. If you provide your own certificate files, renew them first."
          command: "paxosctl status"
          runbook_url: "monitoring/RUNBOOK.md#paxoscertificateexpired"

      - alert: PaxosChosenStalled
        #> max by (cluster) (paxos_proposals_pending and on (cluster, node) up == 1) > 0
        #>   and on (cluster)
        #> max by (cluster) (idelta(paxos_chosen_slot[90s]) and on (cluster, node) up == 1) == 0
        expr: 'max by (cluster) (max by (cluster, node) ((paxos_proposals_pending{job="paxos"} unless timestamp(paxos_proposals_pending{job="paxos"}) < on (cluster, node) group_left () max by (cluster, node) (timestamp(paxos_proposals_pending{job="paxos"}) or max by (cluster, node) (timestamp(up{job="paxos"})) - 35))) and on (cluster, node) max by (cluster, node) ((up{job="paxos"} unless timestamp(up{job="paxos"}) < on (cluster, node) group_left () max by (cluster, node) (timestamp(up{job="paxos"}) - 35))) == 1) > 0 and on (cluster) max by (cluster) (max by (cluster, node) (idelta(paxos_chosen_slot{job="paxos"}[90s]) and (paxos_chosen_slot{job="paxos"} unless timestamp(paxos_chosen_slot{job="paxos"}) < on (cluster, node) group_left () max by (cluster, node) (timestamp(paxos_chosen_slot{job="paxos"}) - 35))) and on (cluster, node) max by (cluster, node) ((up{job="paxos"} unless timestamp(up{job="paxos"}) < on (cluster, node) group_left () max by (cluster, node) (timestamp(up{job="paxos"}) - 35))) == 1) == 0'
        for: 30s
        labels: {severity: critical, outage: PaxosChosenStalled}
        annotations:
          summary: "{{ $labels.cluster }}: writes are pending, but no slots are being chosen"
          description: "No slot has been chosen (committed) for 30 s. Writes block and then fail. Check the leader's disk and its connections to the other nodes."
          command: "paxosctl status"
          runbook_url: "monitoring/RUNBOOK.md#paxoschosenstalled"

      - alert: PaxosAllGatewaysDown
        # A lone gateway may have been shut down along with the applications on its machine.
        #> count by (cluster) (up{job="paxos-gateway"}) >= 2 and max by (cluster) (up{job="paxos-gateway"}) == 0
        expr: 'count by (cluster) (max by (cluster, instance, gateway) ((up{job="paxos-gateway"} unless timestamp(up{job="paxos-gateway"}) < on (cluster, instance) group_left () max by (cluster, instance) (timestamp(up{job="paxos-gateway"}) - 35)))) >= 2 and max by (cluster) (max by (cluster, instance, gateway) ((up{job="paxos-gateway"} unless timestamp(up{job="paxos-gateway"}) < on (cluster, instance) group_left () max by (cluster, instance) (timestamp(up{job="paxos-gateway"}) - 35)))) == 0'
        for: 40s
        labels: {severity: critical, outage: PaxosAllGatewaysDown}
        annotations:
          summary: "{{ $labels.cluster }}: all {{ $value }} gateways are down"
          description: "No application that uses a gateway can reach the cluster."
          command: "paxosctl status"
          runbook_url: "monitoring/RUNBOOK.md#paxosallgatewaysdown"

      - alert: PaxosGatewayReachesNoNode
        #> cluster_instance:paxos_gateway_serving_nodes:state == 0
        expr: 'cluster_instance:paxos_gateway_serving_nodes:state == 0'
        for: 50s
        labels: {severity: critical, outage: PaxosGatewayReachesNoNode}
        annotations:
          summary: "{{ $labels.cluster }}: the gateway at {{ $labels.instance }} cannot reach any node"
          description: "Its clients block and then lose their connections. If `paxosctl status` shows that the cluster is serving requests, check this machine's network."
          command: "paxosctl status"
          runbook_url: "monitoring/RUNBOOK.md#paxosgatewayreachesnonode"

      - alert: PaxosGatewayDead
        # Only an installed monitor can tell that the machine is up, which suggests that its applications
        # are running too. For the timestamp, see PaxosNodeDown.
        #> up{job="paxos-gateway"} == 0 and time() - timestamp(up{job="paxos-gateway"}) < 40
        #>   and on (cluster, gateway) paxos_monitor_gateway_host_up == 1
        expr: 'max by (cluster, instance, gateway) ((up{job="paxos-gateway"} unless timestamp(up{job="paxos-gateway"}) < on (cluster, instance) group_left () max by (cluster, instance) (timestamp(up{job="paxos-gateway"}) - 35))) == 0 and time() - max by (cluster, instance, gateway) (timestamp(up{job="paxos-gateway"})) < 40 and on (cluster, gateway) max by (cluster, gateway) ((paxos_monitor_gateway_host_up{job="paxos-monitor"} unless timestamp(paxos_monitor_gateway_host_up{job="paxos-monitor"}) < on (cluster) group_left () max by (cluster) (timestamp(paxos_monitor_gateway_host_up{job="paxos-monitor"}) or max by (cluster) (timestamp(up{job="paxos-monitor"})) - 35))) == 1'
        for: 50s
        labels: {severity: critical, outage: PaxosGatewayDead}
        annotations:
          summary: "{{ $labels.cluster }}: the gateway {{ $labels.gateway }} is stopped or frozen, but its machine is up"
          description: "Applications on this machine cannot reach the cluster."
          command: "paxosctl logs -n {{ $labels.gateway }} --since 15m"
          runbook_url: "monitoring/RUNBOOK.md#paxosgatewaydead"

      - alert: PaxosGatewayRestarting
        # An installed gateway also counts its crashes, so that upgrades and planned restarts are ignored.
        #> up{job="paxos-gateway"} and on (cluster, instance) (
        #>   changes(process_start_time_seconds{job="paxos-gateway"}[5m]) >= 3
        #>     and changes(process_start_time_seconds{job="paxos-gateway"}[2m]) > 0
        #>     unless on (cluster, instance)
        #>   (max_over_time(paxos_gateway_recent_crashes[2m]) < 3 and on (cluster, instance) last_over_time(paxos_gateway_info[2m]))
        #> )
        expr: 'max by (cluster, instance, gateway) ((up{job="paxos-gateway"} unless timestamp(up{job="paxos-gateway"}) < on (cluster, instance) group_left () max by (cluster, instance) (timestamp(up{job="paxos-gateway"}) - 35))) and on (cluster, instance) ( max by (cluster, instance, gateway) (changes(process_start_time_seconds{job="paxos-gateway"}[5m])) >= 3 and max by (cluster, instance, gateway) (changes(process_start_time_seconds{job="paxos-gateway"}[2m])) > 0 unless on (cluster, instance) (max by (cluster, instance, gateway) (max_over_time(paxos_gateway_recent_crashes{job="paxos-gateway"}[2m])) < 3 and on (cluster, instance) max by (cluster, instance, gateway, cluster_name) (last_over_time(paxos_gateway_info{job="paxos-gateway"}[2m]))) )'
        for: 30s
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.cluster }}: the gateway {{ or $labels.gateway $labels.instance }} keeps crashing"
          description: "It has restarted at least 3 times in 5 minutes. Each time, the applications on this machine lose their connections, and do not learn whether their last writes were executed."
          command: "paxosctl {{ with $labels.gateway }}logs -n {{ . }} --since 15m{{ else }}status{{ end }}"
          runbook_url: "monitoring/RUNBOOK.md#paxosgatewayrestarting"

      - alert: PaxosRequestsKeepFailing
        #> cluster_limit:paxos_limit_refusals:rate25s > 0
        expr: 'cluster_limit:paxos_limit_refusals:rate25s > 0'
        for: 50s
        labels: {severity: critical, outage: PaxosRequestsKeepFailing}
        annotations:
          summary: "{{ $labels.cluster }}: requests keep exceeding the `{{ $labels.limit }}` limit"
          description: "Applications get errors for these requests. A job queue whose script fails every time is stalled. The runbook lists the setting for each limit."
          command: "paxosctl call INFO commandstats"
          runbook_url: "monitoring/RUNBOOK.md#paxosrequestskeepfailing"

      - alert: PaxosClientsRefused
        #> up == 1 and (
        #>   (rate(paxos_client_rejections_total[25s]) or irate(paxos_client_rejections_total[90s])) > 0
        #>   or rate(paxos_client_evictions_total[25s]) or irate(paxos_client_evictions_total[90s])
        #> ) > 0
        #> or
        #> up{job="paxos-gateway"} == 1 and on (cluster, instance) (
        #>   rate(paxos_gateway_closed_clients_total{reason=~"too_many_clients|memory|refused|no_service"}[25s])
        #>   or irate(paxos_gateway_closed_clients_total{reason=~"too_many_clients|memory|refused|no_service"}[90s])
        #> ) > 0
        expr: 'max by (cluster, node) ((up{job="paxos"} unless timestamp(up{job="paxos"}) < on (cluster, node) group_left () max by (cluster, node) (timestamp(up{job="paxos"}) - 35))) == 1 and ( (max by (cluster, node) (rate(paxos_client_rejections_total{job="paxos"}[25s])) or max by (cluster, node) (irate(paxos_client_rejections_total{job="paxos"}[90s]) and (paxos_client_rejections_total{job="paxos"} unless timestamp(paxos_client_rejections_total{job="paxos"}) < on (cluster, node) group_left () max by (cluster, node) (timestamp(paxos_client_rejections_total{job="paxos"}) - 35)))) > 0 or max by (cluster, node) (rate(paxos_client_evictions_total{job="paxos"}[25s])) or max by (cluster, node) (irate(paxos_client_evictions_total{job="paxos"}[90s]) and (paxos_client_evictions_total{job="paxos"} unless timestamp(paxos_client_evictions_total{job="paxos"}) < on (cluster, node) group_left () max by (cluster, node) (timestamp(paxos_client_evictions_total{job="paxos"}) - 35))) ) > 0 or max by (cluster, instance, gateway) ((up{job="paxos-gateway"} unless timestamp(up{job="paxos-gateway"}) < on (cluster, instance) group_left () max by (cluster, instance) (timestamp(up{job="paxos-gateway"}) - 35))) == 1 and on (cluster, instance) ( max by (cluster, instance, gateway, reason) (rate(paxos_gateway_closed_clients_total{job="paxos-gateway",reason=~"too_many_clients|memory|refused|no_service"}[25s])) or max by (cluster, instance, gateway, reason) (irate(paxos_gateway_closed_clients_total{job="paxos-gateway",reason=~"too_many_clients|memory|refused|no_service"}[90s]) and (paxos_gateway_closed_clients_total{job="paxos-gateway",reason=~"too_many_clients|memory|refused|no_service"} unless timestamp(paxos_gateway_closed_clients_total{job="paxos-gateway",reason=~"too_many_clients|memory|refused|no_service"}) < on (cluster, instance) group_left () max by (cluster, instance) (timestamp(paxos_gateway_closed_clients_total{job="paxos-gateway",reason=~"too_many_clients|memory|refused|no_service"}) - 35))) ) > 0'
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.cluster }}: {{ or $labels.node $labels.gateway $labels.instance }} keeps rejecting or disconnecting clients"
          description: "Applications cannot connect, or are being disconnected. Usually there are too many clients, or they use too much memory."
          command: "paxosctl {{ with or $labels.node $labels.gateway }}logs -n {{ . }} --since 15m{{ else }}status{{ end }}"
          runbook_url: "monitoring/RUNBOOK.md#paxosclientsrefused"

      - alert: PaxosClientErrors
        # Failing commands block first, so their rate is low. Successes on other nodes, or from before the
        # outage, must not mask them.
        #> cluster_node:paxos_client_requests:failed_rate25s / (
        #>   cluster_node:paxos_client_requests:failed_rate25s
        #>   + sum by (cluster, node) (irate(paxos_client_requests_total{op=~"read|write",code="ok"}[90s]))
        #> ) > 0.01
        #>   and on (cluster, node) up == 1
        expr: 'cluster_node:paxos_client_requests:failed_rate25s / ( cluster_node:paxos_client_requests:failed_rate25s + sum by (cluster, node) (max by (cluster, node, op, code) (irate(paxos_client_requests_total{job="paxos",op=~"read|write",code="ok"}[90s]) and (paxos_client_requests_total{job="paxos",op=~"read|write",code="ok"} unless timestamp(paxos_client_requests_total{job="paxos",op=~"read|write",code="ok"}) < on (cluster, node) group_left () max by (cluster, node) (timestamp(paxos_client_requests_total{job="paxos",op=~"read|write",code="ok"}) - 35)))) ) > 0.01 and on (cluster, node) max by (cluster, node) ((up{job="paxos"} unless timestamp(up{job="paxos"}) < on (cluster, node) group_left () max by (cluster, node) (timestamp(up{job="paxos"}) - 35))) == 1'
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.cluster }}: {{ $value | humanizePercentage }} of the commands on {{ $labels.node }} are failing"
          description: "Clients are getting errors because this node is partitioned, far behind or overloaded. Invalid commands are not counted. The dashboard shows the error codes, and the runbook explains them."
          command: "paxosctl status"
          runbook_url: "monitoring/RUNBOOK.md#paxosclienterrors"

      - alert: PaxosMonitorBlind
        # If there are no targets, the cluster label comes from old samples.
        #> group by (cluster) (up == 1)
        #>   unless on (cluster) (paxos_chosen_slot and on (cluster, node) up == 1)
        #> or
        #> (group by (cluster) (last_over_time(up[6h])) or on () vector(1)) and on () absent(up)
        expr: 'group by (cluster) (max by (cluster, node) ((up{job="paxos"} unless timestamp(up{job="paxos"}) < on (cluster, node) group_left () max by (cluster, node) (timestamp(up{job="paxos"}) - 35))) == 1) unless on (cluster) (max by (cluster, node) ((paxos_chosen_slot{job="paxos"} unless timestamp(paxos_chosen_slot{job="paxos"}) < on (cluster, node) group_left () max by (cluster, node) (timestamp(paxos_chosen_slot{job="paxos"}) or max by (cluster, node) (timestamp(up{job="paxos"})) - 35))) and on (cluster, node) max by (cluster, node) ((up{job="paxos"} unless timestamp(up{job="paxos"}) < on (cluster, node) group_left () max by (cluster, node) (timestamp(up{job="paxos"}) - 35))) == 1) or (group by (cluster) (max by (cluster, node) (last_over_time(up{job="paxos"}[6h]))) or on () vector(1)) and on () absent(max by (cluster, node) ((up{job="paxos"} unless timestamp(up{job="paxos"}) < on (cluster, node) group_left () max by (cluster, node) (timestamp(up{job="paxos"}) - 35))))'
        for: 45s
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.cluster }}{{ if not $labels.cluster }}all clusters{{ end }}: Prometheus is not receiving metrics from any node"
          description: "Applications could be failing without any other alert. Either the Prometheus machine is missing from `scrape_from`, Prometheus has no target files, or its disk is full."
          command: "paxosctl status"
          runbook_url: "monitoring/RUNBOOK.md#paxosmonitorblind"

      - alert: PaxosOutageInhibitor
        # Extends the inhibition by a cause, which Alertmanager applies only while that cause is firing:
        # - after its end, because rate-based symptoms last a little longer and would page after the repair;
        # - before its start, if another alert has just ended. A worse outage can replace the first one, as
        #   when a cluster without a leader loses its quorum, and that must not be sent as "resolved".
        # Otherwise a pending cause inhibits nothing: if it flaps, its symptom has to report the outage.
        #> group by (cluster, outage, instance, limit) (
        #>     last_over_time(ALERTS{outage=~"Paxos.+",severity="critical",alertstate="firing"}[45s])
        #>   or
        #>     ALERTS{outage=~"Paxos.+",severity="critical",alertstate="pending"} and on (cluster) (
        #>       last_over_time(ALERTS{alertname=~"Paxos.+",severity="critical",alertstate="firing"}[70s])
        #>         unless ALERTS{alertstate="firing"}
        #>     )
        #> )
        expr: 'group by (cluster, outage, instance, limit) ( last_over_time(ALERTS{outage=~"Paxos.+",severity="critical",alertstate="firing"}[45s]) or ALERTS{outage=~"Paxos.+",severity="critical",alertstate="pending"} and on (cluster) ( last_over_time(ALERTS{alertname=~"Paxos.+",severity="critical",alertstate="firing"}[70s]) unless ALERTS{alertstate="firing"} ) )'
        labels: {severity: info}
        annotations:
          summary: "{{ $labels.cluster }}: notifications for the symptoms of an outage are inhibited"
          description: "This alert is only an input for the inhibition rules of Alertmanager. Do not send it to a receiver."
          command: "paxosctl status"
          runbook_url: "monitoring/RUNBOOK.md#paxosoutageinhibitor"

  - name: paxos-availability
    interval: 5s
    rules:
      - alert: PaxosNodeDown
        # If a target is removed while Prometheus restarts, its last sample lingers for up to 5 minutes.
        #> up == 0 and time() - timestamp(up) < 70
        expr: 'max by (cluster, node) ((up{job="paxos"} unless timestamp(up{job="paxos"}) < on (cluster, node) group_left () max by (cluster, node) (timestamp(up{job="paxos"}) - 35))) == 0 and time() - max by (cluster, node) (timestamp(up{job="paxos"})) < 70'
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.cluster }}: {{ $labels.node }} is down"
          description: "{{ $labels.node }}{{ with printf `up{job='paxos',cluster=%q,node=%q}` $labels.cluster $labels.node | query }} on {{ . | first | label `host` }}{{ end }} has not responded for a minute. Clients of the other nodes see at most a short pause, as long as those nodes form a quorum. `paxosctl logs -n {{ $labels.node }}` shows the reason, and `paxosctl restart -n {{ $labels.node }}` restarts the node, even if it is frozen."
          command: "paxosctl logs -n {{ $labels.node }} --since 15m"
          runbook_url: "monitoring/RUNBOOK.md#paxosnodedown"

      - alert: PaxosNodeRestarting
        # A crash-looping node is often down at scrape time, so use two minutes of samples.
        #> max_over_time(paxos_recent_restarts[2m]) >= 3
        expr: 'max by (cluster, node) (max_over_time(paxos_recent_restarts{job="paxos"}[2m])) >= 3'
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.cluster }}: {{ $labels.node }} restarted {{ $value }} times in 5 minutes"
          description: "{{ $labels.node }} keeps crashing and being restarted by its host. Its clients lose their connections each time, and it provides no redundancy. `paxosctl logs -n {{ $labels.node }}` shows why it crashes."
          command: "paxosctl logs -n {{ $labels.node }} --since 15m"
          runbook_url: "monitoring/RUNBOOK.md#paxosnoderestarting"

      - alert: PaxosDataFolderLost
        #> paxos_data_folder_lost == 1
        expr: 'max by (cluster, node) ((paxos_data_folder_lost{job="paxos"} unless timestamp(paxos_data_folder_lost{job="paxos"}) < on (cluster, node) group_left () max by (cluster, node) (timestamp(paxos_data_folder_lost{job="paxos"}) or max by (cluster, node) (timestamp(up{job="paxos"})) - 35))) == 1'
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.cluster }}: the data directory of {{ $labels.node }} is gone"
          description: "{{ $labels.node }} is still running, but cannot restart. Clients are not affected yet. If the directory was only moved or unmounted, put it back. Otherwise, run `paxosctl member rebuild {{ $labels.node }}`."
          command: "paxosctl status"
          runbook_url: "monitoring/RUNBOOK.md#paxosdatafolderlost"

      - alert: PaxosDiskDamaged
        #> paxos_damaged_files > 0 or increase(paxos_repaired_files_total[1d]) > 0
        expr: 'max by (cluster, node) ((paxos_damaged_files{job="paxos"} unless timestamp(paxos_damaged_files{job="paxos"}) < on (cluster, node) group_left () max by (cluster, node) (timestamp(paxos_damaged_files{job="paxos"}) or max by (cluster, node) (timestamp(up{job="paxos"})) - 35))) > 0 or max by (cluster, node) (increase(paxos_repaired_files_total{job="paxos"}[1d])) > 0'
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.cluster }}: {{ $labels.node }} has corrupt data on disk"
          description: "Clients are not affected. A scrub found corrupt files. The node repairs them from memory, but this disk may fail again. Do not stop the node until `paxosctl status` shows that they are repaired."
          command: "paxosctl status"
          runbook_url: "monitoring/RUNBOOK.md#paxosdiskdamaged"

      - alert: PaxosLastCopySaved
        #> paxos_last_copy_saved == 1
        expr: 'max by (cluster, node) ((paxos_last_copy_saved{job="paxos"} unless timestamp(paxos_last_copy_saved{job="paxos"}) < on (cluster, node) group_left () max by (cluster, node) (timestamp(paxos_last_copy_saved{job="paxos"}) or max by (cluster, node) (timestamp(up{job="paxos"})) - 35))) == 1'
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.cluster }}: {{ $labels.node }} saved a state that may hold writes missing from the cluster"
          description: "Acknowledged writes may be missing, or {{ $labels.node }} may merely have been lagging. The cluster may have continued from a stale disk while {{ $labels.node }} was offline, so {{ $labels.node }} saved its state before installing a snapshot. `paxosctl status` shows the file. The alert resolves when the file is deleted or moved."
          command: "paxosctl status"
          runbook_url: "monitoring/RUNBOOK.md#paxoslastcopysaved"

      - alert: PaxosSnapshotInstallBlocked
        #> paxos_snapshot_install_blocked == 1
        expr: 'max by (cluster, node) ((paxos_snapshot_install_blocked{job="paxos"} unless timestamp(paxos_snapshot_install_blocked{job="paxos"}) < on (cluster, node) group_left () max by (cluster, node) (timestamp(paxos_snapshot_install_blocked{job="paxos"}) or max by (cluster, node) (timestamp(up{job="paxos"})) - 35))) == 1'
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.cluster }}: {{ $labels.node }} cannot catch up because it cannot save its state"
          description: "Clients of the other nodes are not affected as long as those nodes form a quorum. {{ $labels.node }} may hold acknowledged writes that are missing from the cluster, so it must save its state before installing a snapshot. `paxosctl status` shows what is preventing this."
          command: "paxosctl status"
          runbook_url: "monitoring/RUNBOOK.md#paxossnapshotinstallblocked"

      - alert: PaxosScrubOverdue
        #> paxos_scrub_age_seconds > 3 * 24 * 3600
        expr: 'max by (cluster, node) ((paxos_scrub_age_seconds{job="paxos"} unless timestamp(paxos_scrub_age_seconds{job="paxos"}) < on (cluster, node) group_left () max by (cluster, node) (timestamp(paxos_scrub_age_seconds{job="paxos"}) or max by (cluster, node) (timestamp(up{job="paxos"})) - 35))) > 3 * 24 * 3600'
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.cluster }}: {{ $labels.node }} has not checked its files for three days"
          description: "Clients are not affected, but corruption in its files would go undetected until the node restarts. `paxosctl check` runs a scrub now."
          command: "paxosctl check -n {{ $labels.node }}"
          runbook_url: "monitoring/RUNBOOK.md#paxosscruboverdue"

      - alert: PaxosQuorumAtRisk
        # Clusters with one or two voters never have any headroom, so exclude them.
        #> cluster:paxos_quorum_headroom:min == 0 and on (cluster) cluster:paxos_voters:max > 2
        expr: 'cluster:paxos_quorum_headroom:min == 0 and on (cluster) cluster:paxos_voters:max > 2'
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.cluster }}: if one more voter fails, reads and writes stop"
          description: "{{ $labels.cluster }} has just enough responding voters for a quorum. Clients are not affected yet. Run `paxosctl status`, and repair the voters that it lists. Postpone restarts and upgrades."
          command: "paxosctl status"
          runbook_url: "monitoring/RUNBOOK.md#paxosquorumatrisk"

      - alert: PaxosMetricsAbsent
        #> up == 1 unless on (cluster, node) paxos_chosen_slot
        expr: 'max by (cluster, node) ((up{job="paxos"} unless timestamp(up{job="paxos"}) < on (cluster, node) group_left () max by (cluster, node) (timestamp(up{job="paxos"}) - 35))) == 1 unless on (cluster, node) max by (cluster, node) ((paxos_chosen_slot{job="paxos"} unless timestamp(paxos_chosen_slot{job="paxos"}) < on (cluster, node) group_left () max by (cluster, node) (timestamp(paxos_chosen_slot{job="paxos"}) or max by (cluster, node) (timestamp(up{job="paxos"})) - 35)))'
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.cluster }}: {{ $labels.node }} is responding, but returns no Paxos metrics"
          description: "No other alert can fire for this node, even if clients get errors. Either the Prometheus machine is missing from `scrape_from`, or another process is using the node's HTTP port."
          command: "paxosctl status"
          runbook_url: "monitoring/RUNBOOK.md#paxosmetricsabsent"

  - name: paxos-leadership
    interval: 5s
    rules:
      - alert: PaxosTwoLeaders
        # An old and a new leader can overlap briefly, so count only leaders in the highest round.
        #> count by (cluster) (
        #>   paxos_is_leader == 1
        #>     and on (cluster, node)
        #>   (paxos_ballot_round == on (cluster) group_left () max by (cluster) (paxos_ballot_round))
        #> ) > 1
        expr: 'count by (cluster) ( max by (cluster, node) ((paxos_is_leader{job="paxos"} unless timestamp(paxos_is_leader{job="paxos"}) < on (cluster, node) group_left () max by (cluster, node) (timestamp(paxos_is_leader{job="paxos"}) or max by (cluster, node) (timestamp(up{job="paxos"})) - 35))) == 1 and on (cluster, node) (max by (cluster, node) ((paxos_ballot_round{job="paxos"} unless timestamp(paxos_ballot_round{job="paxos"}) < on (cluster, node) group_left () max by (cluster, node) (timestamp(paxos_ballot_round{job="paxos"}) or max by (cluster, node) (timestamp(up{job="paxos"})) - 35))) == on (cluster) group_left () max by (cluster) (max by (cluster, node) ((paxos_ballot_round{job="paxos"} unless timestamp(paxos_ballot_round{job="paxos"}) < on (cluster, node) group_left () max by (cluster, node) (timestamp(paxos_ballot_round{job="paxos"}) or max by (cluster, node) (timestamp(up{job="paxos"})) - 35))))) ) > 1'
        for: 30s
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.cluster }}: {{ $value }} nodes claim to be the leader"
          description: "The leaders of {{ $labels.cluster }} are unaware of each other. Clients of some nodes may block or get errors. No data is lost, because only one leader can have a quorum. Look for a network link that works in only one direction."
          command: "paxosctl check"
          runbook_url: "monitoring/RUNBOOK.md#paxostwoleaders"

      - alert: PaxosFrequentLeaderChanges
        #> round(cluster:paxos_failovers:increase15m) >= 4
        expr: 'round(cluster:paxos_failovers:increase15m) >= 4'
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.cluster }}: {{ $value }} unplanned leader changes in 15 minutes"
          description: "Clients pause for a few hundred milliseconds on each change. Look for crashes, slow fsyncs, packet loss or overloaded CPUs."
          command: "paxosctl logs --since 15m"
          runbook_url: "monitoring/RUNBOOK.md#paxosfrequentleaderchanges"

      - alert: PaxosPreemptionStorm
        #> sum by (cluster) (increase(paxos_preemptions_total[5m])) > 20
        expr: 'sum by (cluster) (max by (cluster, node) (increase(paxos_preemptions_total{job="paxos"}[5m]))) > 20'
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.cluster }}: candidates keep interrupting each other's elections"
          description: "{{ $value | humanize }} ballots were preempted by higher ones in 5 minutes. Clients block or get errors until a leader is elected. Look for network links that are too slow for the preset, or that work in only one direction."
          command: "paxosctl check"
          runbook_url: "monitoring/RUNBOOK.md#paxospreemptionstorm"

  - name: paxos-replication
    interval: 5s
    rules:
      - alert: PaxosFollowerLagging
        # Both thresholds are needed. Under heavy write load, 1,000 slots take very little time. Under light
        # load, a single slot can put a follower seconds behind.
        #> cluster_node:paxos_replication_lag_slots:max > 1000 and cluster_node:paxos_replication_lag_seconds:max > 5
        expr: 'cluster_node:paxos_replication_lag_slots:max > 1000 and cluster_node:paxos_replication_lag_seconds:max > 5'
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.cluster }}: {{ $labels.node }} is {{ $value | humanize }} slots behind"
          description: "Clients of {{ $labels.node }} block or get errors, and {{ $labels.node }} provides no redundancy until it catches up. If the lag is not shrinking, check its disk and its network link to the leader."
          command: "paxosctl status"
          runbook_url: "monitoring/RUNBOOK.md#paxosfollowerlagging"

      - alert: PaxosFollowerStuck
        #> cluster_node:paxos_replication_lag_slots:max > 0
        #>   and on (cluster, node)
        #> label_replace(
        #>   max by (cluster, peer) (changes(paxos_peer_acked_slot[2m]) and on (cluster, node) (paxos_is_leader == 1)),
        #>   "node", "$1", "peer", "(.*)"
        #> ) == 0
        #>   and on (cluster, node)
        #> up == 1
        expr: 'cluster_node:paxos_replication_lag_slots:max > 0 and on (cluster, node) label_replace( max by (cluster, peer) (max by (cluster, node, peer) (changes(paxos_peer_acked_slot{job="paxos"}[2m])) and on (cluster, node) (max by (cluster, node) ((paxos_is_leader{job="paxos"} unless timestamp(paxos_is_leader{job="paxos"}) < on (cluster, node) group_left () max by (cluster, node) (timestamp(paxos_is_leader{job="paxos"}) or max by (cluster, node) (timestamp(up{job="paxos"})) - 35))) == 1)), "node", "$1", "peer", "(.*)" ) == 0 and on (cluster, node) max by (cluster, node) ((up{job="paxos"} unless timestamp(up{job="paxos"}) < on (cluster, node) group_left () max by (cluster, node) (timestamp(up{job="paxos"}) - 35))) == 1'
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.cluster }}: {{ $labels.node }} is up but is not catching up"
          description: "{{ $labels.node }} is {{ $value | humanize }} slots behind and has not acknowledged any for minutes. Its clients block or get errors, and it provides no redundancy. `paxosctl logs -n {{ $labels.node }}` shows the reason."
          command: "paxosctl logs -n {{ $labels.node }} --since 15m"
          runbook_url: "monitoring/RUNBOOK.md#paxosfollowerstuck"

      - alert: PaxosWritersSlowed
        # The value is the follower's lag in slots, as seen by the leader.
        #> cluster_node:paxos_replication_lag_slots:max
        #>   and on (cluster, node)
        #> label_replace(
        #>   max by (cluster, peer) (paxos_writers_slowed and on (cluster, node) (paxos_is_leader == 1)),
        #>   "node", "$1", "peer", "(.*)"
        #> ) == 1
        expr: 'cluster_node:paxos_replication_lag_slots:max and on (cluster, node) label_replace( max by (cluster, peer) (max by (cluster, node, peer) ((paxos_writers_slowed{job="paxos"} unless timestamp(paxos_writers_slowed{job="paxos"}) < on (cluster, node) group_left () max by (cluster, node) (timestamp(paxos_writers_slowed{job="paxos"}) or max by (cluster, node) (timestamp(up{job="paxos"})) - 35))) and on (cluster, node) (max by (cluster, node) ((paxos_is_leader{job="paxos"} unless timestamp(paxos_is_leader{job="paxos"}) < on (cluster, node) group_left () max by (cluster, node) (timestamp(paxos_is_leader{job="paxos"}) or max by (cluster, node) (timestamp(up{job="paxos"})) - 35))) == 1)), "node", "$1", "peer", "(.*)" ) == 1'
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.cluster }}: writes are throttled because {{ $labels.node }} is {{ $value | humanize }} slots behind"
          description: "Writes are slower; reads are not affected. Clients are writing faster than {{ $labels.node }} can receive, so it would never catch up if the leader did not throttle them. Check its disk and its network link to the leader."
          command: "paxosctl status"
          runbook_url: "monitoring/RUNBOOK.md#paxoswritersslowed"

      # A fenced node has stopped, so its peers report it.
      - alert: PaxosNodeFenced
        #> max by (cluster, node) (
        #>   label_replace(max by (cluster, peer) (paxos_peer_older_copy), "node", "$1", "peer", "(.*)")
        #> ) == 1
        expr: 'max by (cluster, node) ( label_replace(max by (cluster, peer) (max by (cluster, node, peer) ((paxos_peer_older_copy{job="paxos"} unless timestamp(paxos_peer_older_copy{job="paxos"}) < on (cluster, node) group_left () max by (cluster, node) (timestamp(paxos_peer_older_copy{job="paxos"}) or max by (cluster, node) (timestamp(up{job="paxos"})) - 35)))), "node", "$1", "peer", "(.*)") ) == 1'
        for: 30s
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.cluster }}: {{ $labels.node }} is fenced and does not count toward the quorum"
          description: "The data directory of {{ $labels.node }} is stale: it is missing votes that the node has cast. Clients of the other nodes are not affected as long as those nodes form a quorum. A restart does not help. `paxosctl status` shows the command that rebuilds the node."
          command: "paxosctl status"
          runbook_url: "monitoring/RUNBOOK.md#paxosnodefenced"

      - alert: PaxosMemberRefused
        #> max by (cluster, node, peer) (paxos_peer_refused) == 1 unless on (cluster, peer) paxos_peer_older_copy == 1
        expr: 'max by (cluster, node, peer) (max by (cluster, node, peer) ((paxos_peer_refused{job="paxos"} unless timestamp(paxos_peer_refused{job="paxos"}) < on (cluster, node) group_left () max by (cluster, node) (timestamp(paxos_peer_refused{job="paxos"}) or max by (cluster, node) (timestamp(up{job="paxos"})) - 35)))) == 1 unless on (cluster, peer) max by (cluster, node, peer) ((paxos_peer_older_copy{job="paxos"} unless timestamp(paxos_peer_older_copy{job="paxos"}) < on (cluster, node) group_left () max by (cluster, node) (timestamp(paxos_peer_older_copy{job="paxos"}) or max by (cluster, node) (timestamp(up{job="paxos"})) - 35))) == 1'
        for: 30s
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.cluster }}: {{ $labels.node }} and {{ $labels.peer }} reject each other's connections"
          description: "{{ $labels.node }} or {{ $labels.peer }} is running twice, or its disk was restored from an old copy. Clients of the other nodes are not affected as long as those nodes form a quorum. `paxosctl status` shows which node is the copy."
          command: "paxosctl status"
          runbook_url: "monitoring/RUNBOOK.md#paxosmemberrefused"

      - alert: PaxosLogHoles
        #> min_over_time(paxos_log_holes[1m]) > 0
        expr: 'max by (cluster, node) (min_over_time(paxos_log_holes{job="paxos"}[1m])) > 0'
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.cluster }}: {{ $labels.node }} is missing {{ $value }} slots in the middle of its log"
          description: "{{ $labels.node }} cannot apply later slots until it receives the missing ones. Its clients block; other clients are not affected. `paxosctl logs -n {{ $labels.node }}` shows the reason."
          command: "paxosctl logs -n {{ $labels.node }} --since 15m"
          runbook_url: "monitoring/RUNBOOK.md#paxoslogholes"

  - name: paxos-speed
    interval: 5s
    rules:
      - alert: PaxosSyncSlow
        #> histogram_quantile(0.99, sum by (cluster, node, le) (rate(paxos_journal_sync_duration_seconds_bucket[5m]))) > 0.1
        expr: 'histogram_quantile(0.99, sum by (cluster, node, le) (max by (cluster, node, le) (rate(paxos_journal_sync_duration_seconds_bucket{job="paxos"}[5m])))) > 0.1'
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.cluster }}: p99 fsync latency on {{ $labels.node }} is {{ $value | humanizeDuration }}"
          description: "{{ $labels.node }} has a slow disk. Writes slow down only if the quorum depends on this disk. While an fsync takes longer than half a second, {{ $labels.node }} accepts no writes. Look for other processes that use the disk. If {{ $labels.node }} is the leader, run `paxosctl member lead`."
          command: "paxosctl check -n {{ $labels.node }}"
          runbook_url: "monitoring/RUNBOOK.md#paxossyncslow"

      - alert: PaxosLeaderSlow
        # If all nodes are starved of CPU, a different leader would not help.
        #> (paxos_loop_waiting_ratio >= 0.5 and paxos_loop_working_ratio >= 0.01 and paxos_is_leader == 1)
        #>   and on (cluster)
        #> (paxos_loop_waiting_ratio <= clamp_max(paxos_loop_working_ratio, 0.1) and paxos_is_voter == 1)
        expr: '(max by (cluster, node) ((paxos_loop_waiting_ratio{job="paxos"} unless timestamp(paxos_loop_waiting_ratio{job="paxos"}) < on (cluster, node) group_left () max by (cluster, node) (timestamp(paxos_loop_waiting_ratio{job="paxos"}) or max by (cluster, node) (timestamp(up{job="paxos"})) - 35))) >= 0.5 and max by (cluster, node) ((paxos_loop_working_ratio{job="paxos"} unless timestamp(paxos_loop_working_ratio{job="paxos"}) < on (cluster, node) group_left () max by (cluster, node) (timestamp(paxos_loop_working_ratio{job="paxos"}) or max by (cluster, node) (timestamp(up{job="paxos"})) - 35))) >= 0.01 and max by (cluster, node) ((paxos_is_leader{job="paxos"} unless timestamp(paxos_is_leader{job="paxos"}) < on (cluster, node) group_left () max by (cluster, node) (timestamp(paxos_is_leader{job="paxos"}) or max by (cluster, node) (timestamp(up{job="paxos"})) - 35))) == 1) and on (cluster) (max by (cluster, node) ((paxos_loop_waiting_ratio{job="paxos"} unless timestamp(paxos_loop_waiting_ratio{job="paxos"}) < on (cluster, node) group_left () max by (cluster, node) (timestamp(paxos_loop_waiting_ratio{job="paxos"}) or max by (cluster, node) (timestamp(up{job="paxos"})) - 35))) <= clamp_max(max by (cluster, node) ((paxos_loop_working_ratio{job="paxos"} unless timestamp(paxos_loop_working_ratio{job="paxos"}) < on (cluster, node) group_left () max by (cluster, node) (timestamp(paxos_loop_working_ratio{job="paxos"}) or max by (cluster, node) (timestamp(up{job="paxos"})) - 35))), 0.1) and max by (cluster, node) ((paxos_is_voter{job="paxos"} unless timestamp(paxos_is_voter{job="paxos"}) < on (cluster, node) group_left () max by (cluster, node) (timestamp(paxos_is_voter{job="paxos"}) or max by (cluster, node) (timestamp(up{job="paxos"})) - 35))) == 1)'
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.cluster }}: the leader {{ $labels.node }} is slow"
          description: "{{ $labels.node }} spends {{ $value | humanizePercentage }} of its time waiting for a CPU, while another voter has no such contention. All requests are slow. `paxosctl status` shows which node to pass to `paxosctl member lead`."
          command: "paxosctl status"
          runbook_url: "monitoring/RUNBOOK.md#paxosleaderslow"

      - alert: PaxosCommitSlow
        #> cluster:paxos_commit_duration_seconds:p99_5m > 0.5
        expr: 'cluster:paxos_commit_duration_seconds:p99_5m > 0.5'
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.cluster }}: p99 commit latency is {{ $value | humanizeDuration }}"
          description: "Writes are slow. Each write needs one round trip and an fsync on a quorum of nodes. The dashboard shows which of the two is slow."
          command: "paxosctl status"
          runbook_url: "monitoring/RUNBOOK.md#paxoscommitslow"

      - alert: PaxosPeerSlow
        #> histogram_quantile(0.99, sum by (cluster, node, peer, le) (rate(paxos_peer_round_trip_seconds_bucket[5m]))) > 0.2
        expr: 'histogram_quantile(0.99, sum by (cluster, node, peer, le) (max by (cluster, node, peer, le) (rate(paxos_peer_round_trip_seconds_bucket{job="paxos"}[5m])))) > 0.2'
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.cluster }}: p99 round-trip time from {{ $labels.node }} to {{ $labels.peer }} is {{ $value | humanizeDuration }}"
          description: "Writes slow down if the quorum depends on this connection. Either the network or one of the two nodes is slow. If a node has slow round trips to all its peers, check that node, not the network."
          command: "paxosctl check -n {{ $labels.node }}"
          runbook_url: "monitoring/RUNBOOK.md#paxospeerslow"

      - alert: PaxosRequestsRefused
        # A single rejection is enough, because client libraries swallow errors. Sustained rejections fire
        # PaxosRequestsKeepFailing.
        #> sum by (cluster, limit) (increase(paxos_limit_refusals_total[10m])) > 0
        expr: 'sum by (cluster, limit) (max by (cluster, node, limit) (increase(paxos_limit_refusals_total{job="paxos"}[10m]))) > 0'
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.cluster }}: requests exceeded the `{{ $labels.limit }}` limit"
          description: "These requests were rejected and had no effect. Applications may swallow the error and retry them forever. The runbook lists the setting for each limit."
          command: "paxosctl call INFO commandstats"
          runbook_url: "monitoring/RUNBOOK.md#paxosrequestsrefused"

  - name: paxos-host
    interval: 5s
    rules:
      - alert: PaxosDiskFullSoon
        # Ignore nodes with no samples from 30 minutes ago: a new node's disk usage grows quickly at first.
        # The history counts as free space, because the node gives it back.
        #> predict_linear(paxos_data_disk_free_bytes[1h], 4 * 3600)
        #> + (predict_linear(paxos_history_bytes[1h], 4 * 3600) or 0 * paxos_data_disk_free_bytes) < 0
        #> and paxos_data_disk_free_bytes offset 30m
        expr: 'max by (cluster, node) (predict_linear(paxos_data_disk_free_bytes{job="paxos"}[1h], 4 * 3600)) + (max by (cluster, node) (predict_linear(paxos_history_bytes{job="paxos"}[1h], 4 * 3600)) or 0 * max by (cluster, node) ((paxos_data_disk_free_bytes{job="paxos"} unless timestamp(paxos_data_disk_free_bytes{job="paxos"}) < on (cluster, node) group_left () max by (cluster, node) (timestamp(paxos_data_disk_free_bytes{job="paxos"}) or max by (cluster, node) (timestamp(up{job="paxos"})) - 35)))) < 0 and max by (cluster, node) ((paxos_data_disk_free_bytes{job="paxos"} offset 30m unless timestamp(paxos_data_disk_free_bytes{job="paxos"} offset 30m) < on (cluster, node) group_left () max by (cluster, node) (timestamp(paxos_data_disk_free_bytes{job="paxos"} offset 30m) or max by (cluster, node) (timestamp(up{job="paxos"} offset 30m)) - 35)))'
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.cluster }}: the disk on {{ $labels.node }} will be full within 4 hours"
          description: "This estimate is based on the last hour. Clients are not affected yet. Once the disk is full, writes that add data are rejected (OOM); reads and DEL still work. Free up space, but never delete files in the data directory."
          command: "paxosctl exec -n {{ $labels.node }} -- df -h"
          runbook_url: "monitoring/RUNBOOK.md#paxosdiskfullsoon"

      - alert: PaxosDiskNearlyFull
        # Also fires for a disk that fills slowly. PaxosDiskFullSoon looks only four hours ahead.
        #> paxos_data_disk_free_bytes / (paxos_data_disk_size_bytes > 0) < 0.1 unless on (cluster) paxos_read_only == 1
        expr: 'max by (cluster, node) ((paxos_data_disk_free_bytes{job="paxos"} unless timestamp(paxos_data_disk_free_bytes{job="paxos"}) < on (cluster, node) group_left () max by (cluster, node) (timestamp(paxos_data_disk_free_bytes{job="paxos"}) or max by (cluster, node) (timestamp(up{job="paxos"})) - 35))) / (max by (cluster, node) ((paxos_data_disk_size_bytes{job="paxos"} unless timestamp(paxos_data_disk_size_bytes{job="paxos"}) < on (cluster, node) group_left () max by (cluster, node) (timestamp(paxos_data_disk_size_bytes{job="paxos"}) or max by (cluster, node) (timestamp(up{job="paxos"})) - 35))) > 0) < 0.1 unless on (cluster) max by (cluster, node) ((paxos_read_only{job="paxos"} unless timestamp(paxos_read_only{job="paxos"}) < on (cluster, node) group_left () max by (cluster, node) (timestamp(paxos_read_only{job="paxos"}) or max by (cluster, node) (timestamp(up{job="paxos"})) - 35))) == 1'
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.cluster }}: only {{ $value | humanizePercentage }} of the disk on {{ $labels.node }} is free"
          description: "Clients are not affected yet. Writes that add data are rejected (OOM) once the disk is full on the leader or on too many followers. Free up space, but never delete files in the data directory."
          command: "paxosctl exec -n {{ $labels.node }} -- df -h"
          runbook_url: "monitoring/RUNBOOK.md#paxosdisknearlyfull"

      - alert: PaxosCertificateExpiresSoon
        # The metric is 0 without TLS. The alert keeps firing after the certificate has expired.
        #> (paxos_certificate_expiry_time_seconds > 0) - time() < 30 * 86400
        expr: '(max by (cluster, node) ((paxos_certificate_expiry_time_seconds{job="paxos"} unless timestamp(paxos_certificate_expiry_time_seconds{job="paxos"}) < on (cluster, node) group_left () max by (cluster, node) (timestamp(paxos_certificate_expiry_time_seconds{job="paxos"}) or max by (cluster, node) (timestamp(up{job="paxos"})) - 35))) > 0) - time() < 30 * 86400'
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.cluster }}: the certificate of {{ $labels.node }} expires within 30 days, or has expired"
          description: "Once the certificate expires, clients cannot open new connections to {{ $labels.node }}. `paxosctl up` replaces it without a restart. If you provide your own certificate files, renew them first."
          command: "paxosctl up --dry-run"
          runbook_url: "monitoring/RUNBOOK.md#paxoscertificateexpiressoon"

      - alert: PaxosBackupTooOld
        # If no backup has ever succeeded, the timestamp is 0, so the age exceeds 1e9 s.
        #> time() - max by (cluster) (paxos_backup_time_seconds) > 2 * max by (cluster) (paxos_backup_interval_seconds > 0)
        expr: 'time() - max by (cluster) (max by (cluster, node) ((paxos_backup_time_seconds{job="paxos"} unless timestamp(paxos_backup_time_seconds{job="paxos"}) < on (cluster, node) group_left () max by (cluster, node) (timestamp(paxos_backup_time_seconds{job="paxos"}) or max by (cluster, node) (timestamp(up{job="paxos"})) - 35)))) > 2 * max by (cluster) (max by (cluster, node) ((paxos_backup_interval_seconds{job="paxos"} unless timestamp(paxos_backup_interval_seconds{job="paxos"}) < on (cluster, node) group_left () max by (cluster, node) (timestamp(paxos_backup_interval_seconds{job="paxos"}) or max by (cluster, node) (timestamp(up{job="paxos"})) - 35))) > 0)'
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.cluster }}: {{ if gt $value 1e9 }}no backup has succeeded yet{{ else }}the newest backup is {{ $value | humanizeDuration }} old{{ end }}"
          description: "If the cluster is lost now, all writes since its newest backup are lost. `paxosctl status` shows why backups are failing. `paxosctl backup` takes a backup to your machine."
          command: "paxosctl status"
          runbook_url: "monitoring/RUNBOOK.md#paxosbackuptooold"

      - alert: PaxosBackupFailed
        #> paxos_backup_failed == 1
        expr: 'max by (cluster, node, kind) ((paxos_backup_failed{job="paxos"} unless timestamp(paxos_backup_failed{job="paxos"}) < on (cluster, node) group_left () max by (cluster, node) (timestamp(paxos_backup_failed{job="paxos"}) or max by (cluster, node) (timestamp(up{job="paxos"})) - 35))) == 1'
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.cluster }}: the last backup on {{ $labels.node }} failed: {{ $labels.kind }}"
          description: "Clients are not affected. Other voters take over, unless they also fail. `paxosctl status` shows the backup command's error and the age of the newest backup."
          command: "paxosctl status"
          runbook_url: "monitoring/RUNBOOK.md#paxosbackupfailed"

      - alert: PaxosInodesNearlyUsedUp
        #> paxos_data_disk_free_inodes / (paxos_data_disk_inodes > 0) < 0.1
        expr: 'max by (cluster, node) ((paxos_data_disk_free_inodes{job="paxos"} unless timestamp(paxos_data_disk_free_inodes{job="paxos"}) < on (cluster, node) group_left () max by (cluster, node) (timestamp(paxos_data_disk_free_inodes{job="paxos"}) or max by (cluster, node) (timestamp(up{job="paxos"})) - 35))) / (max by (cluster, node) ((paxos_data_disk_inodes{job="paxos"} unless timestamp(paxos_data_disk_inodes{job="paxos"}) < on (cluster, node) group_left () max by (cluster, node) (timestamp(paxos_data_disk_inodes{job="paxos"}) or max by (cluster, node) (timestamp(up{job="paxos"})) - 35))) > 0) < 0.1'
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.cluster }}: only {{ $value | humanizePercentage }} of the inodes on {{ $labels.node }} are free"
          description: "Clients are not affected yet. Without free inodes, {{ $labels.node }} cannot create files, so its disk is treated as full. Look for large numbers of small files on that disk, and delete them. `paxosctl exec -n {{ $labels.node }} -- df -i` shows inode usage."
          command: "paxosctl exec -n {{ $labels.node }} -- df -i"
          runbook_url: "monitoring/RUNBOOK.md#paxosinodesnearlyusedup"

      - alert: PaxosStoreNearlyFull
        # A limit of 0 means no limit. At the limit, PaxosStoreFull fires instead.
        #> paxos_store_bytes / (paxos_store_limit_bytes > 0) > 0.9 unless cluster_node:paxos_store_bytes:full
        expr: 'max by (cluster, node) ((paxos_store_bytes{job="paxos"} unless timestamp(paxos_store_bytes{job="paxos"}) < on (cluster, node) group_left () max by (cluster, node) (timestamp(paxos_store_bytes{job="paxos"}) or max by (cluster, node) (timestamp(up{job="paxos"})) - 35))) / (max by (cluster, node) ((paxos_store_limit_bytes{job="paxos"} unless timestamp(paxos_store_limit_bytes{job="paxos"}) < on (cluster, node) group_left () max by (cluster, node) (timestamp(paxos_store_limit_bytes{job="paxos"}) or max by (cluster, node) (timestamp(up{job="paxos"})) - 35))) > 0) > 0.9 unless cluster_node:paxos_store_bytes:full'
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.cluster }}: the data uses {{ $value | humanizePercentage }} of the memory limit on {{ $labels.node }}"
          description: "Large writes may already be rejected. At 100%, the leader rejects writes that add data (OOM), even if {{ $labels.node }} is a follower: the lowest limit among the connected nodes applies. Delete keys, or add memory and raise `store_bytes_max` on every node."
          command: "paxosctl debug memory"
          runbook_url: "monitoring/RUNBOOK.md#paxosstorenearlyfull"

      - alert: PaxosSnapshotStale
        #> (
        #>   increase(paxos_snapshots_total{kind="write",result="failed"}[30m]) > 0
        #>     and on (cluster, node)
        #>   increase(paxos_snapshots_total{kind="write",result="ok"}[30m]) == 0
        #> )
        #> or
        #> (
        #>   paxos_journal_bytes > 2 * 1024 * 1024 * 1024
        #>     unless on (cluster, node)
        #>   paxos_journal_bytes < 4 * max_over_time(paxos_store_bytes[1d])
        #> )
        expr: '( max by (cluster, node, kind, result) (increase(paxos_snapshots_total{job="paxos",kind="write",result="failed"}[30m])) > 0 and on (cluster, node) max by (cluster, node, kind, result) (increase(paxos_snapshots_total{job="paxos",kind="write",result="ok"}[30m])) == 0 ) or ( max by (cluster, node) ((paxos_journal_bytes{job="paxos"} unless timestamp(paxos_journal_bytes{job="paxos"}) < on (cluster, node) group_left () max by (cluster, node) (timestamp(paxos_journal_bytes{job="paxos"}) or max by (cluster, node) (timestamp(up{job="paxos"})) - 35))) > 2 * 1024 * 1024 * 1024 unless on (cluster, node) max by (cluster, node) ((paxos_journal_bytes{job="paxos"} unless timestamp(paxos_journal_bytes{job="paxos"}) < on (cluster, node) group_left () max by (cluster, node) (timestamp(paxos_journal_bytes{job="paxos"}) or max by (cluster, node) (timestamp(up{job="paxos"})) - 35))) < 4 * max by (cluster, node) (max_over_time(paxos_store_bytes{job="paxos"}[1d])) )'
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.cluster }}: {{ $labels.node }} cannot trim its journal"
          description: "{{ $labels.node }} is not writing snapshots, or they are failing. Clients are not affected, but the journal (write-ahead log) is filling the disk, and restarts take longer. Check the free space, and look for failed snapshots in `paxosctl logs -n {{ $labels.node }}`."
          command: "paxosctl logs -n {{ $labels.node }} --since 1h"
          runbook_url: "monitoring/RUNBOOK.md#paxossnapshotstale"

      - alert: PaxosClockSkew
        # Compare each node's clock with the Prometheus timestamp of the same scrape.
        #> max by (cluster) (paxos_node_time_seconds - timestamp(paxos_node_time_seconds))
        #> -
        #> min by (cluster) (paxos_node_time_seconds - timestamp(paxos_node_time_seconds))
        #> > 0.5
        expr: 'max by (cluster) (max by (cluster, node) ((paxos_node_time_seconds{job="paxos"} unless timestamp(paxos_node_time_seconds{job="paxos"}) < on (cluster, node) group_left () max by (cluster, node) (timestamp(paxos_node_time_seconds{job="paxos"}) or max by (cluster, node) (timestamp(up{job="paxos"})) - 35))) - max by (cluster, node) (timestamp(paxos_node_time_seconds{job="paxos"}))) - min by (cluster) (max by (cluster, node) ((paxos_node_time_seconds{job="paxos"} unless timestamp(paxos_node_time_seconds{job="paxos"}) < on (cluster, node) group_left () max by (cluster, node) (timestamp(paxos_node_time_seconds{job="paxos"}) or max by (cluster, node) (timestamp(up{job="paxos"})) - 35))) - max by (cluster, node) (timestamp(paxos_node_time_seconds{job="paxos"}))) > 0.5'
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.cluster }}: node clocks differ by {{ $value | humanizeDuration }}"
          description: "After a leader change, keys may expire too early or too late. Nothing else depends on wall clocks. Fix NTP on the host whose clock is off; the dashboard shows which one it is."
          command: "paxosctl check"
          runbook_url: "monitoring/RUNBOOK.md#paxosclockskew"

      - alert: PaxosVersionSkew
        # The `build` label differs even between two builds of the same version. Binaries for different
        # architectures are always separate builds, so compare only builds for the same architecture.
        #> count by (cluster) (count by (cluster, version, build) (paxos_build_info)) > 1
        expr: 'count by (cluster) (count by (cluster, version, build) (max by (cluster, node, version, build, arch) ((paxos_build_info{job="paxos"} unless timestamp(paxos_build_info{job="paxos"}) < on (cluster, node) group_left () max by (cluster, node) (timestamp(paxos_build_info{job="paxos"}) or max by (cluster, node) (timestamp(up{job="paxos"})) - 35))))) > 1'
        for: 30m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.cluster }}: the nodes are running {{ $value }} different builds"
          description: "An upgrade started half an hour ago and has not finished. Clients are not affected. `paxosctl up --dry-run` shows the remaining steps, and `paxosctl up` runs them."
          command: "paxosctl up --dry-run"
          runbook_url: "monitoring/RUNBOOK.md#paxosversionskew"

      - alert: PaxosChaosActive
        #> max by (cluster, node, kind) (paxos_chaos_active) == 1
        expr: 'max by (cluster, node, kind) (max by (cluster, node, kind) ((paxos_chaos_active{job="paxos"} unless timestamp(paxos_chaos_active{job="paxos"}) < on (cluster, node) group_left () max by (cluster, node) (timestamp(paxos_chaos_active{job="paxos"}) or max by (cluster, node) (timestamp(up{job="paxos"})) - 35)))) == 1'
        labels: {severity: info}
        annotations:
          summary: "{{ $labels.cluster }}: a `{{ $labels.kind }}` fault is being injected into {{ $labels.node }}"
          description: "A test or an operator injected this fault deliberately. It may slow down clients and cause other alerts. It expires automatically; the runbook has the command to clear it immediately."
          command: "paxosctl logs -n {{ $labels.node }} --since 15m"
          runbook_url: "monitoring/RUNBOOK.md#paxoschaosactive"

  - name: paxos-gateways
    interval: 5s
    rules:
      - alert: PaxosGatewayDown
        #> up{job="paxos-gateway"} == 0 and time() - timestamp(up{job="paxos-gateway"}) < 70
        expr: 'max by (cluster, instance, gateway) ((up{job="paxos-gateway"} unless timestamp(up{job="paxos-gateway"}) < on (cluster, instance) group_left () max by (cluster, instance) (timestamp(up{job="paxos-gateway"}) - 35))) == 0 and time() - max by (cluster, instance, gateway) (timestamp(up{job="paxos-gateway"})) < 70'
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.cluster }}: the gateway at {{ $labels.instance }} is down"
          description: "Applications on this machine cannot reach the cluster. `paxosctl status` shows the gateway's state."
          command: "paxosctl status"
          runbook_url: "monitoring/RUNBOOK.md#paxosgatewaydown"

  - name: paxos-queues
    interval: 5s
    rules:
      - alert: PaxosQueueNotConsumed
        # Only nodes with a leader count, because the others do not see what is consumed.
        #> max by (cluster, db, queue) (paxos_queue_unconsumed_seconds and on (cluster, node) paxos_has_leader == 1) > 600
        expr: 'max by (cluster, db, queue) (max by (cluster, node, db, queue) ((paxos_queue_unconsumed_seconds{job="paxos"} unless timestamp(paxos_queue_unconsumed_seconds{job="paxos"}) < on (cluster, node) group_left () max by (cluster, node) (timestamp(paxos_queue_unconsumed_seconds{job="paxos"}) or max by (cluster, node) (timestamp(up{job="paxos"})) - 35))) and on (cluster, node) max by (cluster, node) ((paxos_has_leader{job="paxos"} unless timestamp(paxos_has_leader{job="paxos"}) < on (cluster, node) group_left () max by (cluster, node) (timestamp(paxos_has_leader{job="paxos"}) or max by (cluster, node) (timestamp(up{job="paxos"})) - 35))) == 1) > 600'
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.cluster }}: nobody consumes the queue {{ $labels.queue }}"
          description: "The queue has a backlog, and nothing has been taken from it for {{ $value | humanizeDuration }}. No job is lost. Check that its workers are running."
          command: "paxosctl call CLIENT LIST"
          runbook_url: "monitoring/RUNBOOK.md#paxosqueuenotconsumed"
