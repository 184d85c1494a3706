# Alerts about gateways, and about nodes that deny access to Prometheus.
# `tests/rules.rs` adds the rules that this file names.
evaluation_interval: 30s
tests:
  - name: 'one gateway dies, and another loses contact with the nodes; later the cluster loses its quorum'
    interval: 1m
    input_series:
      - {series: 'up{job="paxos-gateway",cluster="demo",instance="a:7383"}', values: '1 1 0x5'}
      - {series: 'up{job="paxos-gateway",cluster="demo",instance="b:7383"}', values: '1x7'}
      - {series: 'paxos_gateway_serving_nodes{job="paxos-gateway",cluster="demo",instance="b:7383"}', values: '3 3 0x5'}
      - {series: 'up{job="paxos",cluster="demo",node="n1"}', values: '1x4 0x2'}
    alert_rule_test:
      - alertname: PaxosGatewayDown
        eval_time: 1m
        exp_alerts: []
      - alertname: PaxosGatewayDown
        eval_time: 3m
        exp_alerts:
          - exp_labels: {severity: warning, cluster: demo, instance: 'a:7383'}
            exp_annotations:
              summary: 'demo: the gateway at a:7383 is down'
              description: 'Applications on this machine cannot reach the cluster. `paxosctl status` shows the gateway''s state.'
              command: 'paxosctl status'
              runbook_url: 'monitoring/RUNBOOK.md#paxosgatewaydown'
      - alertname: PaxosGatewayReachesNoNode
        eval_time: 1m
        exp_alerts: []
      - alertname: PaxosGatewayReachesNoNode
        eval_time: 3m
        exp_alerts:
          - exp_labels: {severity: critical, outage: PaxosGatewayReachesNoNode, cluster: demo, instance: 'b:7383'}
            exp_annotations:
              summary: 'demo: the gateway at b:7383 cannot reach any node'
              description: 'Its clients block and then lose their connections. If `paxosctl status` shows that the cluster is serving requests, check this machine''s network.'
              command: 'paxosctl status'
              runbook_url: 'monitoring/RUNBOOK.md#paxosgatewayreachesnonode'
      # The alert must not resolve while the outage gets worse.
      - alertname: PaxosGatewayReachesNoNode
        eval_time: 7m
        exp_alerts:
          - exp_labels: {severity: critical, outage: PaxosGatewayReachesNoNode, cluster: demo, instance: 'b:7383'}
            exp_annotations:
              summary: 'demo: the gateway at b:7383 cannot reach any node'
              description: 'Its clients block and then lose their connections. If `paxosctl status` shows that the cluster is serving requests, check this machine''s network.'
              command: 'paxosctl status'
              runbook_url: 'monitoring/RUNBOOK.md#paxosgatewayreachesnonode'

  - name: 'a node that stops exposing its metrics does not count as a lost quorum'
    interval: 1m
    input_series:
      - {series: 'up{job="paxos",cluster="demo",node="n1"}', values: '1x5'}
      - {series: 'paxos_voters{job="paxos",cluster="demo",node="n1"}', values: '1 stale'}
    alert_rule_test:
      - alertname: PaxosQuorumLost
        eval_time: 4m
        exp_alerts: []

  - name: 'a gateway is dead, but its machine is up'
    interval: 1m
    input_series:
      - {series: 'up{job="paxos-gateway",cluster="demo",gateway="shop"}', values: '0x3'}
      - {series: 'paxos_monitor_gateway_host_up{job="paxos-monitor",cluster="demo",gateway="shop"}', values: '1x3'}
    alert_rule_test:
      - alertname: PaxosGatewayDead
        eval_time: 2m
        exp_alerts:
          - exp_labels: {severity: critical, outage: PaxosGatewayDead, cluster: demo, gateway: shop}
            exp_annotations:
              summary: 'demo: the gateway shop is stopped or frozen, but its machine is up'
              description: 'Applications on this machine cannot reach the cluster.'
              command: 'paxosctl logs -n shop --since 15m'
              runbook_url: 'monitoring/RUNBOOK.md#paxosgatewaydead'

  - name: 'a gateway that was started by hand restarts every 30 s, and then stays up'
    interval: 30s
    input_series:
      - {series: 'up{job="paxos-gateway",cluster="demo",instance="a:7383"}', values: '1x12'}
      - {series: 'process_start_time_seconds{job="paxos-gateway",cluster="demo",instance="a:7383"}', values: '0+30x5 150x6'}
      - {series: 'paxos_gateway_recent_crashes{job="paxos-gateway",cluster="demo",instance="a:7383"}', values: '0x12'}
    alert_rule_test:
      - alertname: PaxosGatewayRestarting
        eval_time: 1m
        exp_alerts: []
      - alertname: PaxosGatewayRestarting
        eval_time: 2m
        exp_alerts:
          - exp_labels: {severity: critical, cluster: demo, instance: 'a:7383'}
            exp_annotations:
              summary: 'demo: the gateway a:7383 keeps crashing'
              description: 'It has restarted at least 3 times in 5 minutes. Each time, the applications on this machine lose their connections, and do not learn whether their last writes were executed.'
              command: 'paxosctl status'
              runbook_url: 'monitoring/RUNBOOK.md#paxosgatewayrestarting'
      - alertname: PaxosGatewayRestarting
        eval_time: 5m
        exp_alerts: []

  - name: 'a stopped gateway is removed while Prometheus restarts, so its series get no stale marker'
    interval: 30s
    input_series:
      - {series: 'up{job="paxos-gateway",cluster="demo",gateway="shop"}', values: '0'}
      - {series: 'paxos_monitor_gateway_host_up{job="paxos-monitor",cluster="demo",gateway="shop"}', values: '1'}
    alert_rule_test:
      - alertname: PaxosGatewayDead
        eval_time: 1m
        exp_alerts: []
      - alertname: PaxosGatewayDown
        eval_time: 2m
        exp_alerts: []
