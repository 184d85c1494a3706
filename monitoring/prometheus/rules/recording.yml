# Edit only the `#>` lines of a rule, which are written as if each series occurred once. Then run
# `UPDATE=1 cargo test -p monitoring robust`, which generates `expr`. See tests/rules/robust.rs.
#
# Recorded series are named labels:metric:operation. Every series has a `cluster` label, so one Prometheus
# can monitor many clusters.
#
# After a restart, Prometheus treats a dead target's last samples as current, by default for 5 minutes.
# `paxosctl` shortens this lookback. The rules also require `up == 1`, so that they work in a user's own
# Prometheus.
#
# `rate(x[25s]) or irate(x[90s])` is the current rate. The `irate` is a fallback for long scrape intervals.
groups:
  - name: paxos-recording
    interval: 5s
    rules:
      - record: cluster:up:sum
        #> sum by (cluster) (up)
        expr: 'sum by (cluster) (max by (cluster, node) ((up{job="paxos"} unless timestamp(up{job="paxos"}) < on (cluster, node) group_left () max by (cluster, node) (timestamp(up{job="paxos"}) - 35))))'

      - record: cluster:paxos_configuration_number:max
        #> max by (cluster) (paxos_configuration_number and on (cluster, node) up == 1)
        expr: 'max by (cluster) (max by (cluster, node) ((paxos_configuration_number{job="paxos"} unless timestamp(paxos_configuration_number{job="paxos"}) < on (cluster, node) group_left () max by (cluster, node) (timestamp(paxos_configuration_number{job="paxos"}) or max by (cluster, node) (timestamp(up{job="paxos"})) - 35))) and on (cluster, node) max by (cluster, node) ((up{job="paxos"} unless timestamp(up{job="paxos"}) < on (cluster, node) group_left () max by (cluster, node) (timestamp(up{job="paxos"}) - 35))) == 1)'

      # Number of voters in the newest configuration known to any node. If no node is responding, this is
      # the last known value, so that PaxosQuorumLost also fires when all nodes are down.
      - record: cluster:paxos_voters:max
        #> max by (cluster) (
        #>   paxos_voters and on (cluster, node) up == 1
        #>     and on (cluster, node)
        #>   (paxos_configuration_number == on (cluster) group_left () cluster:paxos_configuration_number:max)
        #> )
        #> or
        #> max by (cluster) (last_over_time(paxos_voters[6h]))
        expr: 'max by (cluster) ( max by (cluster, node) ((paxos_voters{job="paxos"} unless timestamp(paxos_voters{job="paxos"}) < on (cluster, node) group_left () max by (cluster, node) (timestamp(paxos_voters{job="paxos"}) or max by (cluster, node) (timestamp(up{job="paxos"})) - 35))) and on (cluster, node) max by (cluster, node) ((up{job="paxos"} unless timestamp(up{job="paxos"}) < on (cluster, node) group_left () max by (cluster, node) (timestamp(up{job="paxos"}) - 35))) == 1 and on (cluster, node) (max by (cluster, node) ((paxos_configuration_number{job="paxos"} unless timestamp(paxos_configuration_number{job="paxos"}) < on (cluster, node) group_left () max by (cluster, node) (timestamp(paxos_configuration_number{job="paxos"}) or max by (cluster, node) (timestamp(up{job="paxos"})) - 35))) == on (cluster) group_left () cluster:paxos_configuration_number:max) ) or max by (cluster) (max by (cluster, node) (last_over_time(paxos_voters{job="paxos"}[6h])))'

      # How many more voters can fail before the quorum is lost; negative if it is already lost. Counts only
      # voters that respond to Prometheus and have the newest configuration. A voter that has crashed twice
      # is counted again once it has been up for 20 s.
      - record: cluster:paxos_quorum_headroom:min
        #> (
        #>     sum by (cluster) (
        #>       paxos_is_voter and on (cluster, node) up == 1
        #>         and on (cluster, node)
        #>       (paxos_configuration_number == on (cluster) group_left () cluster:paxos_configuration_number:max)
        #>         unless on (cluster, node)
        #>       (paxos_recent_restarts >= 2 and paxos_node_time_seconds - process_start_time_seconds < 20)
        #>     )
        #>   or
        #>     0 * cluster:paxos_configuration_number:max
        #>   or
        #>     cluster:up:sum == 0
        #> )
        #> - on (cluster)
        #> (floor(cluster:paxos_voters:max / 2) + 1)
        expr: '( sum by (cluster) ( max by (cluster, node) ((paxos_is_voter{job="paxos"} unless timestamp(paxos_is_voter{job="paxos"}) < on (cluster, node) group_left () max by (cluster, node) (timestamp(paxos_is_voter{job="paxos"}) or max by (cluster, node) (timestamp(up{job="paxos"})) - 35))) and on (cluster, node) max by (cluster, node) ((up{job="paxos"} unless timestamp(up{job="paxos"}) < on (cluster, node) group_left () max by (cluster, node) (timestamp(up{job="paxos"}) - 35))) == 1 and on (cluster, node) (max by (cluster, node) ((paxos_configuration_number{job="paxos"} unless timestamp(paxos_configuration_number{job="paxos"}) < on (cluster, node) group_left () max by (cluster, node) (timestamp(paxos_configuration_number{job="paxos"}) or max by (cluster, node) (timestamp(up{job="paxos"})) - 35))) == on (cluster) group_left () cluster:paxos_configuration_number:max) unless on (cluster, node) (max by (cluster, node) ((paxos_recent_restarts{job="paxos"} unless timestamp(paxos_recent_restarts{job="paxos"}) < on (cluster, node) group_left () max by (cluster, node) (timestamp(paxos_recent_restarts{job="paxos"}) or max by (cluster, node) (timestamp(up{job="paxos"})) - 35))) >= 2 and max by (cluster, node) ((paxos_node_time_seconds{job="paxos"} unless timestamp(paxos_node_time_seconds{job="paxos"}) < on (cluster, node) group_left () max by (cluster, node) (timestamp(paxos_node_time_seconds{job="paxos"}) or max by (cluster, node) (timestamp(up{job="paxos"})) - 35))) - max by (cluster, node) ((process_start_time_seconds{job="paxos"} unless timestamp(process_start_time_seconds{job="paxos"}) < on (cluster, node) group_left () max by (cluster, node) (timestamp(process_start_time_seconds{job="paxos"}) or max by (cluster, node) (timestamp(up{job="paxos"})) - 35))) < 20) ) or 0 * cluster:paxos_configuration_number:max or cluster:up:sum == 0 ) - on (cluster) (floor(cluster:paxos_voters:max / 2) + 1)'

      # 1 if there is a leader, otherwise 0, including when no node is responding.
      - record: cluster:paxos_is_leader:max
        #> max by (cluster) (paxos_is_leader and on (cluster, node) up == 1) or 0 * cluster:up:sum
        expr: 'max by (cluster) (max by (cluster, node) ((paxos_is_leader{job="paxos"} unless timestamp(paxos_is_leader{job="paxos"}) < on (cluster, node) group_left () max by (cluster, node) (timestamp(paxos_is_leader{job="paxos"}) or max by (cluster, node) (timestamp(up{job="paxos"})) - 35))) and on (cluster, node) max by (cluster, node) ((up{job="paxos"} unless timestamp(up{job="paxos"}) < on (cluster, node) group_left () max by (cluster, node) (timestamp(up{job="paxos"}) - 35))) == 1) or 0 * cluster:up:sum'

      # 1 if the gateway is serving, 0 if it cannot reach any node, and -1 if it is down. The labels come
      # from `up`, so that a gateway cannot set them.
      - record: cluster_instance:paxos_gateway_serving_nodes:state
        #> (up{job="paxos-gateway"} == 1 unless on (cluster, instance) paxos_gateway_serving_nodes == 0)
        #> or
        #> up{job="paxos-gateway"} - 1
        expr: '(max by (cluster, instance, gateway) ((up{job="paxos-gateway"} unless timestamp(up{job="paxos-gateway"}) < on (cluster, instance) group_left () max by (cluster, instance) (timestamp(up{job="paxos-gateway"}) - 35))) == 1 unless on (cluster, instance) max by (cluster, instance, gateway) ((paxos_gateway_serving_nodes{job="paxos-gateway"} unless timestamp(paxos_gateway_serving_nodes{job="paxos-gateway"}) < on (cluster, instance) group_left () max by (cluster, instance) (timestamp(paxos_gateway_serving_nodes{job="paxos-gateway"}) or max by (cluster, instance) (timestamp(up{job="paxos-gateway"})) - 35))) == 0) or max by (cluster, instance, gateway) ((up{job="paxos-gateway"} unless timestamp(up{job="paxos-gateway"}) < on (cluster, instance) group_left () max by (cluster, instance) (timestamp(up{job="paxos-gateway"}) - 35))) - 1'

      # Take the maximum, because a partitioned or newly started node reports a lower count.
      - record: cluster:paxos_leader_changes:max
        #> max by (cluster) (paxos_leader_changes_total)
        expr: 'max by (cluster) (max by (cluster, node) ((paxos_leader_changes_total{job="paxos"} unless timestamp(paxos_leader_changes_total{job="paxos"}) < on (cluster, node) group_left () max by (cluster, node) (timestamp(paxos_leader_changes_total{job="paxos"}) or max by (cluster, node) (timestamp(up{job="paxos"})) - 35))))'
      # A node reports slot 0 while it is loading its data.
      - record: cluster:paxos_chosen_slot:max
        #> max by (cluster) (paxos_chosen_slot > 0)
        expr: 'max by (cluster) (max by (cluster, node) ((paxos_chosen_slot{job="paxos"} unless timestamp(paxos_chosen_slot{job="paxos"}) < on (cluster, node) group_left () max by (cluster, node) (timestamp(paxos_chosen_slot{job="paxos"}) or max by (cluster, node) (timestamp(up{job="paxos"})) - 35))) > 0)'

      # A node's own rate is inflated while it catches up, so use the cluster-wide slot recorded above.
      - record: cluster:paxos_slots_chosen:rate1m
        #> clamp_min(delta(cluster:paxos_chosen_slot:max[1m]), 0) / 60
        expr: 'clamp_min(delta(cluster:paxos_chosen_slot:max[1m]), 0) / 60'

      # Every node counts all failovers. Take the maximum, because a node that was down or paused missed
      # some.
      - record: cluster:paxos_failovers:increase15m
        #> max by (cluster) (increase(paxos_failovers_total[15m]))
        expr: 'max by (cluster) (max by (cluster, node) (increase(paxos_failovers_total{job="paxos"}[15m])))'

      # Each follower's lag, as seen by the leader. The `node` label is the follower, not the leader.
      - record: cluster_node:paxos_replication_lag_slots:max
        #> max by (cluster, node) (
        #>   label_replace(
        #>     max by (cluster, peer) (paxos_replication_lag_slots and on (cluster, node) (paxos_is_leader == 1 and up == 1)),
        #>     "node", "$1", "peer", "(.*)"
        #>   )
        #> )
        expr: 'max by (cluster, node) ( label_replace( max by (cluster, peer) (max by (cluster, node, peer) ((paxos_replication_lag_slots{job="paxos"} unless timestamp(paxos_replication_lag_slots{job="paxos"}) < on (cluster, node) group_left () max by (cluster, node) (timestamp(paxos_replication_lag_slots{job="paxos"}) or max by (cluster, node) (timestamp(up{job="paxos"})) - 35))) and on (cluster, node) (max by (cluster, node) ((paxos_is_leader{job="paxos"} unless timestamp(paxos_is_leader{job="paxos"}) < on (cluster, node) group_left () max by (cluster, node) (timestamp(paxos_is_leader{job="paxos"}) or max by (cluster, node) (timestamp(up{job="paxos"})) - 35))) == 1 and max by (cluster, node) ((up{job="paxos"} unless timestamp(up{job="paxos"}) < on (cluster, node) group_left () max by (cluster, node) (timestamp(up{job="paxos"}) - 35))) == 1)), "node", "$1", "peer", "(.*)" ) )'
      - record: cluster_node:paxos_replication_lag_seconds:max
        #> max by (cluster, node) (
        #>   label_replace(
        #>     max by (cluster, peer) (paxos_replication_lag_seconds and on (cluster, node) (paxos_is_leader == 1 and up == 1)),
        #>     "node", "$1", "peer", "(.*)"
        #>   )
        #> )
        expr: 'max by (cluster, node) ( label_replace( max by (cluster, peer) (max by (cluster, node, peer) ((paxos_replication_lag_seconds{job="paxos"} unless timestamp(paxos_replication_lag_seconds{job="paxos"}) < on (cluster, node) group_left () max by (cluster, node) (timestamp(paxos_replication_lag_seconds{job="paxos"}) or max by (cluster, node) (timestamp(up{job="paxos"})) - 35))) and on (cluster, node) (max by (cluster, node) ((paxos_is_leader{job="paxos"} unless timestamp(paxos_is_leader{job="paxos"}) < on (cluster, node) group_left () max by (cluster, node) (timestamp(paxos_is_leader{job="paxos"}) or max by (cluster, node) (timestamp(up{job="paxos"})) - 35))) == 1 and max by (cluster, node) ((up{job="paxos"} unless timestamp(up{job="paxos"}) < on (cluster, node) group_left () max by (cluster, node) (timestamp(up{job="paxos"}) - 35))) == 1)), "node", "$1", "peer", "(.*)" ) )'

      - record: cluster_limit:paxos_limit_refusals:rate25s
        #> sum by (cluster, limit) (
        #>   (rate(paxos_limit_refusals_total[25s]) or irate(paxos_limit_refusals_total[90s]))
        #>     and on (cluster, node) up == 1
        #> )
        expr: 'sum by (cluster, limit) ( (max by (cluster, node, limit) (rate(paxos_limit_refusals_total{job="paxos"}[25s])) or max by (cluster, node, limit) (irate(paxos_limit_refusals_total{job="paxos"}[90s]) and (paxos_limit_refusals_total{job="paxos"} unless timestamp(paxos_limit_refusals_total{job="paxos"}) < on (cluster, node) group_left () max by (cluster, node) (timestamp(paxos_limit_refusals_total{job="paxos"}) - 35)))) and on (cluster, node) max by (cluster, node) ((up{job="paxos"} unless timestamp(up{job="paxos"}) < on (cluster, node) group_left () max by (cluster, node) (timestamp(up{job="paxos"}) - 35))) == 1 )'

      # Rate of commands that fail because of a cluster problem.
      - record: cluster_node:paxos_client_requests:failed_rate25s
        #> sum by (cluster, node) (
        #>   rate(paxos_client_requests_total{op=~"read|write",code=~"clusterdown|tryagain|oom|unknown"}[25s])
        #>   or
        #>   irate(paxos_client_requests_total{op=~"read|write",code=~"clusterdown|tryagain|oom|unknown"}[90s])
        #> )
        #> and on (cluster, node) up == 1
        expr: 'sum by (cluster, node) ( max by (cluster, node, op, code) (rate(paxos_client_requests_total{job="paxos",op=~"read|write",code=~"clusterdown|tryagain|oom|unknown"}[25s])) or max by (cluster, node, op, code) (irate(paxos_client_requests_total{job="paxos",op=~"read|write",code=~"clusterdown|tryagain|oom|unknown"}[90s]) and (paxos_client_requests_total{job="paxos",op=~"read|write",code=~"clusterdown|tryagain|oom|unknown"} unless timestamp(paxos_client_requests_total{job="paxos",op=~"read|write",code=~"clusterdown|tryagain|oom|unknown"}) < on (cluster, node) group_left () max by (cluster, node) (timestamp(paxos_client_requests_total{job="paxos",op=~"read|write",code=~"clusterdown|tryagain|oom|unknown"}) - 35))) ) and on (cluster, node) max by (cluster, node) ((up{job="paxos"} unless timestamp(up{job="paxos"}) < on (cluster, node) group_left () max by (cluster, node) (timestamp(up{job="paxos"}) - 35))) == 1'

      # Nodes whose data size limit is causing writes to be rejected. Large writes are rejected while small
      # ones still fit, so a nearly full node also counts if any node has rejected a write, however
      # infrequent the writes are.
      - record: cluster_node:paxos_store_bytes:full
        #> paxos_store_bytes and (paxos_store_limit_bytes > 0) - paxos_store_bytes < 4096
        #> or
        #> paxos_store_bytes > 0.9 * (paxos_store_limit_bytes > 0)
        #>   and on (cluster)
        #> increase(paxos_limit_refusals_total{limit="data"}[5m]) > 0
        expr: 'max by (cluster, node) ((paxos_store_bytes{job="paxos"} unless timestamp(paxos_store_bytes{job="paxos"}) < on (cluster, node) group_left () max by (cluster, node) (timestamp(paxos_store_bytes{job="paxos"}) or max by (cluster, node) (timestamp(up{job="paxos"})) - 35))) and (max by (cluster, node) ((paxos_store_limit_bytes{job="paxos"} unless timestamp(paxos_store_limit_bytes{job="paxos"}) < on (cluster, node) group_left () max by (cluster, node) (timestamp(paxos_store_limit_bytes{job="paxos"}) or max by (cluster, node) (timestamp(up{job="paxos"})) - 35))) > 0) - max by (cluster, node) ((paxos_store_bytes{job="paxos"} unless timestamp(paxos_store_bytes{job="paxos"}) < on (cluster, node) group_left () max by (cluster, node) (timestamp(paxos_store_bytes{job="paxos"}) or max by (cluster, node) (timestamp(up{job="paxos"})) - 35))) < 4096 or max by (cluster, node) ((paxos_store_bytes{job="paxos"} unless timestamp(paxos_store_bytes{job="paxos"}) < on (cluster, node) group_left () max by (cluster, node) (timestamp(paxos_store_bytes{job="paxos"}) or max by (cluster, node) (timestamp(up{job="paxos"})) - 35))) > 0.9 * (max by (cluster, node) ((paxos_store_limit_bytes{job="paxos"} unless timestamp(paxos_store_limit_bytes{job="paxos"}) < on (cluster, node) group_left () max by (cluster, node) (timestamp(paxos_store_limit_bytes{job="paxos"}) or max by (cluster, node) (timestamp(up{job="paxos"})) - 35))) > 0) and on (cluster) max by (cluster, node, limit) (increase(paxos_limit_refusals_total{job="paxos",limit="data"}[5m])) > 0'

      - record: cluster:paxos_commit_duration_seconds:p50_5m
        #> histogram_quantile(0.5, sum by (cluster, le) (rate(paxos_commit_duration_seconds_bucket[5m])))
        expr: 'histogram_quantile(0.5, sum by (cluster, le) (max by (cluster, node, le) (rate(paxos_commit_duration_seconds_bucket{job="paxos"}[5m]))))'
      - record: cluster:paxos_commit_duration_seconds:p99_5m
        #> histogram_quantile(0.99, sum by (cluster, le) (rate(paxos_commit_duration_seconds_bucket[5m])))
        expr: 'histogram_quantile(0.99, sum by (cluster, le) (max by (cluster, node, le) (rate(paxos_commit_duration_seconds_bucket{job="paxos"}[5m]))))'
      - record: cluster:paxos_commit_duration_seconds:p999_5m
        #> histogram_quantile(0.999, sum by (cluster, le) (rate(paxos_commit_duration_seconds_bucket[5m])))
        expr: 'histogram_quantile(0.999, sum by (cluster, le) (max by (cluster, node, le) (rate(paxos_commit_duration_seconds_bucket{job="paxos"}[5m]))))'

      # Fraction of the running gateways that are serving, or 1 if there are none. 0 if there is no leader,
      # or if there are several gateways and all are down.
      - record: cluster:paxos_serving:ratio
        #> (max by (cluster) (paxos_has_leader and on (cluster, node) up == 1) or cluster:paxos_is_leader:max)
        #> *
        #> (
        #>     avg by (cluster) (cluster_instance:paxos_gateway_serving_nodes:state >= 0)
        #>   or
        #>     count by (cluster) (up{job="paxos-gateway"}) < bool 2
        #>   or
        #>     group by (cluster) (cluster:up:sum)
        #> )
        expr: '(max by (cluster) (max by (cluster, node) ((paxos_has_leader{job="paxos"} unless timestamp(paxos_has_leader{job="paxos"}) < on (cluster, node) group_left () max by (cluster, node) (timestamp(paxos_has_leader{job="paxos"}) or max by (cluster, node) (timestamp(up{job="paxos"})) - 35))) and on (cluster, node) max by (cluster, node) ((up{job="paxos"} unless timestamp(up{job="paxos"}) < on (cluster, node) group_left () max by (cluster, node) (timestamp(up{job="paxos"}) - 35))) == 1) or cluster:paxos_is_leader:max) * ( avg by (cluster) (cluster_instance:paxos_gateway_serving_nodes:state >= 0) or count by (cluster) (max by (cluster, instance, gateway) ((up{job="paxos-gateway"} unless timestamp(up{job="paxos-gateway"}) < on (cluster, instance) group_left () max by (cluster, instance) (timestamp(up{job="paxos-gateway"}) - 35)))) < bool 2 or group by (cluster) (cluster:up:sum) )'

      # Fraction of reads and writes that did not fail because of a cluster problem: no leader, overload, no
      # space, or an unknown outcome. Redirected commands are excluded. Commands that never reach a node
      # cannot be counted, so the average of the series above is used if it is lower.
      - record: cluster:paxos_availability:ratio5m
        #> (
        #>   1
        #>   -
        #>   sum by (cluster) (rate(paxos_client_requests_total{op=~"read|write",code=~"clusterdown|tryagain|oom|unknown"}[5m]))
        #>   /
        #>   (sum by (cluster) (rate(paxos_client_requests_total{op=~"read|write",code!="moved"}[5m])) > 0)
        #> ) < avg_over_time(cluster:paxos_serving:ratio[5m])
        #> or
        #> avg_over_time(cluster:paxos_serving:ratio[5m])
        expr: '( 1 - sum by (cluster) (max by (cluster, node, op, code) (rate(paxos_client_requests_total{job="paxos",op=~"read|write",code=~"clusterdown|tryagain|oom|unknown"}[5m]))) / (sum by (cluster) (max by (cluster, node, op, code) (rate(paxos_client_requests_total{job="paxos",op=~"read|write",code!="moved"}[5m]))) > 0) ) < avg_over_time(cluster:paxos_serving:ratio[5m]) or avg_over_time(cluster:paxos_serving:ratio[5m])'
