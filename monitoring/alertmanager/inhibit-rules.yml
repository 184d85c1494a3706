# Makes Alertmanager send only the cause of an outage. The rules match only this project's alerts, and only
# within one cluster, so they are safe in a shared Alertmanager. If you write your own configuration, add
# them to its `inhibit_rules`, and route `severity="info"` to a receiver that sends nothing.
#
# A silenced alert still inhibits others, so each cause lists only its own consequences. Its label `outage`
# repeats its name, and is also on the PaxosOutageInhibitor that outlasts it.
inhibit_rules:
  # Nodes that have diverged stop.
  - source_matchers: ['outage="PaxosStateDivergence"']
    target_matchers: ['alertname=~"Paxos(QuorumLost|NoLeader|ChosenStalled)"']
    equal: [cluster]
  - source_matchers: ['outage=~"Paxos(StateDivergence|QuorumLost)"']
    target_matchers: ['alertname=~"Paxos(NodeDown|NodeRestarting|QuorumAtRisk)"']
    equal: [cluster]

  # Without a leader, nothing is replicated.
  - source_matchers: ['outage=~"Paxos(StateDivergence|QuorumLost|NoLeader)"']
    target_matchers: ['alertname=~"Paxos(FrequentLeaderChanges|PreemptionStorm|FollowerLagging|LogHoles)"']
    equal: [cluster]
  # A cluster that does not serve fails its gateways and clients.
  - source_matchers: ['outage=~"Paxos(StateDivergence|QuorumLost|NoLeader|ChosenStalled)"']
    target_matchers: ['alertname=~"Paxos(GatewayReachesNoNode|ClientsRefused|ClientErrors|CommitSlow)"']
    equal: [cluster]
  - source_matchers: ['outage="PaxosCertificateExpired"']
    target_matchers: ['alertname=~"Paxos(GatewayReachesNoNode|ClientsRefused|CertificateExpiresSoon)"']
    equal: [cluster]

  # Requests that exceed a limit get errors.
  - source_matchers: ['outage="PaxosReadOnly"']
    target_matchers: ['alertname=~"Paxos(RequestsKeepFailing|RequestsRefused)"', 'limit="disk"']
    equal: [cluster]
  - source_matchers: ['outage="PaxosStoreFull"']
    target_matchers: ['alertname=~"Paxos(RequestsKeepFailing|RequestsRefused)"', 'limit="data"']
    equal: [cluster]
  - source_matchers: ['outage="PaxosRequestsKeepFailing"']
    target_matchers: ['alertname="PaxosRequestsRefused"']
    equal: [cluster, limit]
  - source_matchers: ['outage=~"Paxos(ReadOnly|StoreFull|RequestsKeepFailing)"']
    target_matchers: ['alertname="PaxosClientErrors"']
    equal: [cluster]

  - source_matchers: ['outage="PaxosAllGatewaysDown"']
    target_matchers: ['alertname=~"Paxos(GatewayDead|GatewayDown)"']
    equal: [cluster]
  - source_matchers: ['outage="PaxosGatewayDead"']
    target_matchers: ['alertname="PaxosGatewayDown"']
    equal: [cluster, instance]
  - source_matchers: ['outage="PaxosGatewayReachesNoNode"']
    target_matchers: ['alertname="PaxosClientsRefused"']
    equal: [cluster, instance]
  - source_matchers: ['alertname="PaxosMonitorBlind"']
    target_matchers: ['alertname="PaxosMetricsAbsent"']
    equal: [cluster]

  # These alerts cannot fire during the worse outage, so the rules only keep them from being sent as resolved.
  - source_matchers: ['outage="PaxosQuorumLost"']
    target_matchers: ['alertname="PaxosNoLeader"']
    equal: [cluster]
  - source_matchers: ['outage=~"Paxos(QuorumLost|NoLeader)"']
    target_matchers: ['alertname=~"Paxos(ReadOnly|ChosenStalled|RequestsKeepFailing)"']
    equal: [cluster]
  # A gateway that stays down no longer restarts.
  - source_matchers: ['outage="PaxosAllGatewaysDown"']
    target_matchers: ['alertname="PaxosGatewayRestarting"']
    equal: [cluster]
  - source_matchers: ['outage="PaxosGatewayDead"']
    target_matchers: ['alertname="PaxosGatewayRestarting"']
    equal: [cluster, instance]
