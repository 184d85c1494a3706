# Tests the annotations of critical alerts. `tests/rules/outages.rs` tests when these alerts fire.
# `tests/rules.rs` adds the rules that this file names.
evaluation_interval: 30s
tests:
  - name: 'PaxosMonitorBlind fires when nothing is scraped at all'
    interval: 30s
    input_series:
      - {series: 'unrelated', values: '1x4'}
    alert_rule_test:
      - alertname: PaxosMonitorBlind
        eval_time: 2m
        exp_alerts:
          - exp_labels: {severity: critical}
            exp_annotations:
              summary: 'all clusters: Prometheus is not receiving metrics from any node'
              description: 'Applications could be failing without any other alert. Either the Prometheus machine is missing from `scrape_from`, Prometheus has no target files, or its disk is full.'
              command: 'paxosctl status'
              runbook_url: 'monitoring/RUNBOOK.md#paxosmonitorblind'

  - name: 'PaxosMonitorBlind names the cluster whose targets are gone'
    interval: 30s
    input_series:
      - {series: 'up{job="paxos",cluster="demo",node="n1"}', values: '1 stale'}
    alert_rule_test:
      - alertname: PaxosMonitorBlind
        eval_time: 2m
        exp_alerts:
          - exp_labels: {severity: critical, cluster: demo}
            exp_annotations:
              summary: 'demo: Prometheus is not receiving metrics from any node'
              description: 'Applications could be failing without any other alert. Either the Prometheus machine is missing from `scrape_from`, Prometheus has no target files, or its disk is full.'
              command: 'paxosctl status'
              runbook_url: 'monitoring/RUNBOOK.md#paxosmonitorblind'

  - name: 'PaxosCertificateExpired fires for one node'
    interval: 30s
    input_series:
      - {series: 'up{job="paxos",cluster="demo",node="n1"}', values: '1x4'}
      - {series: 'paxos_certificate_expiry_time_seconds{job="paxos",cluster="demo",node="n1"}', values: '10x4'}
    alert_rule_test:
      - alertname: PaxosCertificateExpired
        eval_time: 2m
        exp_alerts:
          - exp_labels: {severity: critical, outage: PaxosCertificateExpired, cluster: demo}
            exp_annotations:
              summary: 'demo: a node''s certificate has expired'
              description: 'Applications and gateways cannot open new connections to that node. `paxosctl up` replaces the certificate. If you provide your own certificate files, renew them first.'
              command: 'paxosctl status'
              runbook_url: 'monitoring/RUNBOOK.md#paxoscertificateexpired'

  - name: 'PaxosAllGatewaysDown ignores a cluster with one gateway'
    interval: 30s
    input_series:
      - {series: 'up{job="paxos-gateway",cluster="demo",instance="a:7383"}', values: '0x4'}
      - {series: 'up{job="paxos-gateway",cluster="demo",instance="b:7383"}', values: '0x4'}
      - {series: 'up{job="paxos-gateway",cluster="small",instance="a:7383"}', values: '0x4'}
    alert_rule_test:
      - alertname: PaxosAllGatewaysDown
        eval_time: 2m
        exp_alerts:
          - exp_labels: {severity: critical, outage: PaxosAllGatewaysDown, cluster: demo}
            exp_annotations:
              summary: 'demo: all 2 gateways are down'
              description: 'No application that uses a gateway can reach the cluster.'
              command: 'paxosctl status'
              runbook_url: 'monitoring/RUNBOOK.md#paxosallgatewaysdown'

  - name: 'PaxosRequestsKeepFailing names the limit'
    interval: 30s
    input_series:
      - {series: 'up{job="paxos",cluster="demo",node="n1"}', values: '1x4'}
      - {series: 'paxos_limit_refusals_total{job="paxos",cluster="demo",node="n1",limit="steps"}', values: '0+1x4'}
    alert_rule_test:
      - alertname: PaxosRequestsKeepFailing
        eval_time: 2m
        exp_alerts:
          - exp_labels: {severity: critical, outage: PaxosRequestsKeepFailing, cluster: demo, limit: steps}
            exp_annotations:
              summary: 'demo: requests keep exceeding the `steps` limit'
              description: 'Applications get errors for these requests. A job queue whose script fails every time is stalled. The runbook lists the setting for each limit.'
              command: 'paxosctl call INFO commandstats'
              runbook_url: 'monitoring/RUNBOOK.md#paxosrequestskeepfailing'

  - name: 'PaxosClientsRefused names the gateway'
    interval: 30s
    input_series:
      - {series: 'up{job="paxos-gateway",cluster="demo",instance="a:7383",gateway="app"}', values: '1x4'}
      - {series: 'paxos_gateway_closed_clients_total{job="paxos-gateway",cluster="demo",instance="a:7383",reason="memory"}', values: '0+1x4'}
    alert_rule_test:
      - alertname: PaxosClientsRefused
        eval_time: 2m
        exp_alerts:
          - exp_labels: {severity: critical, cluster: demo, instance: 'a:7383', gateway: app}
            exp_annotations:
              summary: 'demo: app keeps rejecting or disconnecting clients'
              description: 'Applications cannot connect, or are being disconnected. Usually there are too many clients, or they use too much memory.'
              command: 'paxosctl logs -n app --since 15m'
              runbook_url: 'monitoring/RUNBOOK.md#paxosclientsrefused'

  - name: 'PaxosOutageInhibitor outlasts an outage by less than a minute'
    interval: 30s
    input_series:
      - {series: 'up{job="paxos",cluster="demo",node="n1"}', values: '0 0 0 1x4'}
      - {series: 'paxos_chosen_slot{job="paxos",cluster="demo",node="n1"}', values: '_ _ _ 1x4'}
      - {series: 'paxos_is_leader{job="paxos",cluster="demo",node="n1"}', values: '_ _ _ 1x4'}
    alert_rule_test:
      - alertname: PaxosOutageInhibitor
        eval_time: 0s
        exp_alerts: []
      - alertname: PaxosOutageInhibitor
        eval_time: 90s
        exp_alerts:
          - exp_labels: {severity: info, outage: PaxosQuorumLost, cluster: demo}
            exp_annotations:
              summary: 'demo: notifications for the symptoms of an outage are inhibited'
              description: 'This alert is only an input for the inhibition rules of Alertmanager. Do not send it to a receiver.'
              command: 'paxosctl status'
              runbook_url: 'monitoring/RUNBOOK.md#paxosoutageinhibitor'
      - alertname: PaxosOutageInhibitor
        eval_time: 2m
        exp_alerts: []
