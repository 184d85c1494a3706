# The name of a recorded series has three parts: its labels, the name of the metric, and the operation.
# All series have the label `cluster`, so one Prometheus can watch many clusters.
#
# After a restart, Prometheus takes the last samples of a dead target as current, by default for
# 5 minutes. `paxosctl` shortens this time. For a user's own Prometheus, the rules also require `up == 1`.
#
# `rate(x[25s]) or irate(x[90s])` is the present rate. The second part serves long scrape intervals.
groups:
  - name: paxos-recording
    rules:
      - record: cluster:up:sum
        expr: sum by (cluster) (up{job="paxos"})

      - record: cluster:paxos_configuration_number:max
        expr: max by (cluster) (paxos_configuration_number and on (cluster, node) up{job="paxos"} == 1)

      # Number of voters in the newest configuration that any node knows. If no node answers, this is
      # the last known number. So PaxosQuorumLost also fires if all nodes are down.
      - record: cluster:paxos_voters:max
        expr: |
          max by (cluster) (
            paxos_voters and on (cluster, node) up{job="paxos"} == 1
              and on (cluster, node)
            (paxos_configuration_number == on (cluster) group_left () cluster:paxos_configuration_number:max)
          )
          or
          max by (cluster) (last_over_time(paxos_voters[6h]))

      # How many more voters can fail before the quorum is lost. Below 0, it is lost. Only voters that
      # answer Prometheus and know the newest configuration count. A voter that has crashed twice counts
      # again when it has run for 20 s.
      - record: cluster:paxos_quorum_headroom:min
        expr: |
          (
              sum by (cluster) (
                paxos_is_voter and on (cluster, node) up{job="paxos"} == 1
                  and on (cluster, node)
                (paxos_configuration_number == on (cluster) group_left () cluster:paxos_configuration_number:max)
                  unless on (cluster, node)
                (paxos_recent_restarts >= 2 and paxos_node_time_seconds - process_start_time_seconds{job="paxos"} < 20)
              )
            or
              0 * cluster:paxos_configuration_number:max
            or
              cluster:up:sum == 0
          )
          - on (cluster)
          (floor(cluster:paxos_voters:max / 2) + 1)

      # 1 while a node leads, otherwise 0. It is also 0 if no node answers.
      - record: cluster:paxos_is_leader:max
        expr: max by (cluster) (paxos_is_leader and on (cluster, node) up{job="paxos"} == 1) or 0 * cluster:up:sum

      # 1 if the gateway serves, 0 if it reaches no node, and -1 if it is down. The labels come from `up`,
      # so that a gateway chooses none.
      - record: cluster_instance:paxos_gateway_serving_nodes:state
        expr: |
          (up{job="paxos-gateway"} == 1 unless on (job, instance) paxos_gateway_serving_nodes == 0)
          or
          up{job="paxos-gateway"} - 1

      # A node that is cut off or has just started reports less than the others, so the highest value counts.
      - record: cluster:paxos_leader_changes:max
        expr: max by (cluster) (paxos_leader_changes_total)
      # A node reports the slot 0 while it loads its data.
      - record: cluster:paxos_chosen_slot:max
        expr: max by (cluster) (paxos_chosen_slot > 0)

      # The rate of one node is too high while this node catches up. So this rate uses the slot above.
      - record: cluster:paxos_slots_chosen:rate1m
        expr: clamp_min(delta(cluster:paxos_chosen_slot:max[1m]), 0) / 60

      # Every node counts all unplanned elections. A node that was down or paused has counted fewer.
      - record: cluster:paxos_failovers:increase15m
        expr: max by (cluster) (increase(paxos_failovers_total[15m]))

      # Lag of each follower, as the leader knows it. The label `node` names the follower, not the leader.
      - record: cluster_node:paxos_replication_lag_slots:max
        expr: |
          max by (cluster, node) (
            label_replace(
              paxos_replication_lag_slots and on (cluster, node) (paxos_is_leader == 1)
                and on (cluster, node) up{job="paxos"} == 1,
              "node", "$1", "peer", "(.*)"
            )
          )
      - record: cluster_node:paxos_replication_lag_seconds:max
        expr: |
          max by (cluster, node) (
            label_replace(
              paxos_replication_lag_seconds and on (cluster, node) (paxos_is_leader == 1)
                and on (cluster, node) up{job="paxos"} == 1,
              "node", "$1", "peer", "(.*)"
            )
          )

      - record: cluster_limit:paxos_limit_refusals:rate25s
        expr: |
          sum by (cluster, limit) (
            (rate(paxos_limit_refusals_total[25s]) or irate(paxos_limit_refusals_total[90s]))
              and on (cluster, node) up{job="paxos"} == 1
          )

      # Rate of the commands that fail because of the cluster.
      - record: cluster_node:paxos_client_requests:failed_rate25s
        expr: |
          sum by (cluster, node) (
            rate(paxos_client_requests_total{op=~"read|write",code=~"clusterdown|tryagain|oom|unknown"}[25s])
            or
            irate(paxos_client_requests_total{op=~"read|write",code=~"clusterdown|tryagain|oom|unknown"}[90s])
          )
          and on (cluster, node) up{job="paxos"} == 1

      # Nodes whose limit for data refuses writes. A large write is refused while small ones still fit, so a
      # nearly full node counts too if clients of any node were refused, however rarely they write.
      - record: cluster_node:paxos_store_bytes:full
        expr: |
          paxos_store_bytes and (paxos_store_limit_bytes > 0) - paxos_store_bytes < 4096
          or
          paxos_store_bytes > 0.9 * (paxos_store_limit_bytes > 0)
            and on (cluster)
          increase(paxos_limit_refusals_total{limit="data"}[5m]) > 0

      - record: cluster:paxos_commit_duration_seconds:p50_5m
        expr: histogram_quantile(0.5, sum by (cluster, le) (rate(paxos_commit_duration_seconds_bucket[5m])))
      - record: cluster:paxos_commit_duration_seconds:p99_5m
        expr: histogram_quantile(0.99, sum by (cluster, le) (rate(paxos_commit_duration_seconds_bucket[5m])))
      - record: cluster:paxos_commit_duration_seconds:p999_5m
        expr: histogram_quantile(0.999, sum by (cluster, le) (rate(paxos_commit_duration_seconds_bucket[5m])))

      # Share of the running gateways that serve, or 1 without any. It is 0 without a leader, and if all
      # of several gateways are down.
      - record: cluster:paxos_serving:ratio
        expr: |
          (max by (cluster) (paxos_has_leader and on (cluster, node) up{job="paxos"} == 1) or cluster:paxos_is_leader:max)
          *
          (
              avg by (cluster) (cluster_instance:paxos_gateway_serving_nodes:state >= 0)
            or
              count by (cluster) (up{job="paxos-gateway"}) < bool 2
            or
              group by (cluster) (cluster:up:sum)
          )

      # Share of the reads and writes that did not fail because of the cluster: no leader, overload, no
      # space, or an unknown outcome. Redirected commands do not count. Nobody counts the commands that
      # reach no node, so the average of the series above is used if it is lower.
      - record: cluster:paxos_availability:ratio5m
        expr: |
          (
            1
            -
            sum by (cluster) (rate(paxos_client_requests_total{op=~"read|write",code=~"clusterdown|tryagain|oom|unknown"}[5m]))
            /
            (sum by (cluster) (rate(paxos_client_requests_total{op=~"read|write",code!="moved"}[5m])) > 0)
          ) < avg_over_time(cluster:paxos_serving:ratio[5m])
          or
          avg_over_time(cluster:paxos_serving:ratio[5m])
