# Scrapes every node of every cluster that has a target file. `paxosctl monitor render` writes these files,
# which also set the cluster, node, host and zone labels.
# Each job and rule group sets its own interval, so that other jobs keep Prometheus' defaults.
rule_files:
  - rules/*.yml

# The monitor lists the `alertmanagers` in this file, and so does `paxosctl monitor render --alertmanager`.
alerting:
  alertmanagers:
    - file_sd_configs:
        - files: [alertmanagers.json]
      relabel_configs:
        - {source_labels: [scheme], target_label: __scheme__}
        - {source_labels: [path], target_label: __alerts_path__}

scrape_configs:
  - job_name: paxos
    scrape_interval: 5s
    scrape_timeout: 3s
    metrics_path: /metrics
    # Makes a node that denies this machine (scrape_from) return an empty result, so it does not appear down.
    params: {refusal: [comment]}
    # A node has about 600 series. A target with more than 10,000 is not a node, so discard its samples.
    sample_limit: 10000
    # A compromised node must not be able to redirect Prometheus or exhaust its memory.
    follow_redirects: false
    body_size_limit: 5MB
    honor_timestamps: false
    # It must also not be able to forge `up`, alerts or recorded series, or inject text into an alert.
    metric_relabel_configs:
      - action: keep
        source_labels: [__name__, peer, kind, limit]
        regex: '(paxos|process)_\w+;[\w.-]{0,63};[\w.-]{0,63};\w{0,63}'
      # Alerts set these labels. If two series differed only in them, the rule would fail for all nodes.
      - action: labeldrop
        regex: severity|alertname|outage
      # The dashboards select by these labels, so a node must not be able to claim another name.
      - {source_labels: [__name__, cluster], regex: 'paxos_(?:node|gateway)_info;(.*)', target_label: cluster_name}
      - {source_labels: [__name__, node], regex: 'paxos_node_info;(.*)', target_label: node_name}
    file_sd_configs:
      - files: [targets/*.json]
        refresh_interval: 10s

  # Gateways have their own job, so that no rule counts them as nodes.
  - job_name: paxos-gateway
    scrape_interval: 5s
    scrape_timeout: 3s
    sample_limit: 1000
    follow_redirects: false
    body_size_limit: 1MB
    honor_timestamps: false
    metric_relabel_configs:
      - action: keep
        source_labels: [__name__]
        regex: '(paxos_gateway|process)_\w+'
      - action: labeldrop
        regex: severity|alertname|outage|node
      - {source_labels: [__name__, cluster], regex: 'paxos_gateway_info;(.*)', target_label: cluster_name}
    file_sd_configs:
      - files: [gateways*.yml]
        refresh_interval: 10s

  # Only an installed monitor populates this list.
  - job_name: paxos-monitor
    scrape_interval: 5s
    scrape_timeout: 3s
    file_sd_configs:
      - files: [monitor.json]
