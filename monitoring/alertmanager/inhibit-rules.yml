# Makes Alertmanager send only the cause of an outage. The rules match only this project's alerts, and only
# within one cluster, so they are safe in a shared Alertmanager. If you write your own configuration, add
# them to its `inhibit_rules`, and route `severity="info"` to a receiver that sends nothing.
inhibit_rules:
  # An outage inhibits those with a higher rank, and all warnings. A silenced alert still inhibits others,
  # so alerts about stopped gateways are excluded: planned work must not hide a real outage.
  - source_matchers: ['alertname=~"Paxos.+"', 'rank="1"']
    target_matchers: ['alertname=~"Paxos.+"', 'rank=~"[2-9]"']
    equal: [cluster]
  - source_matchers: ['alertname=~"Paxos.+"', 'rank="2"']
    target_matchers: ['alertname=~"Paxos.+"', 'rank=~"[3-9]"']
    equal: [cluster]
  - source_matchers: ['alertname=~"Paxos.+"', 'rank="3"']
    target_matchers: ['alertname=~"Paxos.+"', 'rank=~"[4-9]"']
    equal: [cluster]
  - source_matchers: ['alertname=~"Paxos.+"', 'rank="4"']
    target_matchers: ['alertname=~"Paxos.+"', 'rank=~"[5-9]"']
    equal: [cluster]
  - source_matchers: ['alertname=~"Paxos.+"', 'rank="5"']
    target_matchers: ['alertname=~"Paxos.+"', 'rank=~"[6-9]"']
    equal: [cluster]
  - source_matchers: ['alertname=~"Paxos.+"', 'rank="6"', 'scope!="gateways"']
    target_matchers: ['alertname=~"Paxos.+"', 'rank=~"[7-9]"']
    equal: [cluster]
  - source_matchers: ['alertname=~"Paxos.+"', 'rank="7"', 'scope!="gateways"']
    target_matchers: ['alertname=~"Paxos.+"', 'rank=~"[8-9]"']
    equal: [cluster]
  - source_matchers: ['alertname=~"Paxos.+"', 'rank="8"']
    target_matchers: ['alertname=~"Paxos.+"', 'rank="9"']
    equal: [cluster]
  - source_matchers: ['alertname=~"Paxos.+"', 'rank=~".+"', 'scope!="gateways"']
    target_matchers: ['alertname=~"Paxos.+"', 'severity="warning"']
    equal: [cluster]
  - source_matchers: ['alertname="PaxosMonitorBlind"']
    target_matchers: ['alertname=~"Paxos.+"', 'severity="warning"']
    equal: [cluster]

  # PaxosAllGatewaysDown inhibits the alerts for each gateway, and PaxosGatewayDead those for its own.
  - source_matchers: ['alertname=~"Paxos.+"', 'rank="6"', 'scope="gateways"']
    target_matchers: ['alertname=~"PaxosGateway(Dead|Down|Restarting)"']
    equal: [cluster]
  - source_matchers: ['alertname="PaxosGatewayDead"']
    target_matchers: ['alertname=~"PaxosGateway(Down|Restarting)"']
    equal: [cluster, instance]
