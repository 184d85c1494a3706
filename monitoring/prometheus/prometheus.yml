# Scrapes all nodes of all clusters that have a target file. `paxosctl monitor render` writes these
# files. They also set the labels cluster, node, host and zone.
global:
  scrape_interval: 5s
  scrape_timeout: 3s
  evaluation_interval: 5s

rule_files:
  - rules/*.yml

# The option `--alertmanager` writes this list.
alerting:
  alertmanagers:
    - file_sd_configs:
        - files: [alertmanagers.json]
      relabel_configs:
        - {source_labels: [scheme], target_label: __scheme__}
        - {source_labels: [path], target_label: __alerts_path__}

scrape_configs:
  - job_name: paxos
    metrics_path: /metrics
    # A node that does not allow this machine (scrape_from) then answers without metrics, and does not look dead.
    params: {refusal: [comment]}
    # A node has about 600 series. A target with more than 10 000 is no node, so ignore its data.
    sample_limit: 10000
    # An attacker may control a node. It must not choose other addresses, or fill the memory.
    follow_redirects: false
    body_size_limit: 5MB
    honor_timestamps: false
    # Nor may it forge `up`, an alert or a recording rule, or write a sentence into the text of an alert.
    metric_relabel_configs:
      - action: keep
        source_labels: [__name__, peer, kind, limit]
        regex: '(paxos|process)_\w+;[\w.-]{0,63};[\w.-]{0,63};\w{0,63}'
      # An alert sets these labels. Its rule fails for all nodes if two series differ only in them.
      - action: labeldrop
        regex: severity|alertname
    file_sd_configs:
      - files: [targets/*.json]
        refresh_interval: 10s

  # Gateways have their own job, so that no rule counts them as nodes.
  - job_name: paxos-gateway
    sample_limit: 1000
    follow_redirects: false
    body_size_limit: 1MB
    honor_timestamps: false
    metric_relabel_configs:
      - action: keep
        source_labels: [__name__]
        regex: '(paxos_gateway|process)_\w+'
      - action: labeldrop
        regex: severity|alertname|node
    file_sd_configs:
      - files: [gateways*.yml]
        refresh_interval: 10s

  # Only an installed monitor fills this list.
  - job_name: paxos-monitor
    file_sd_configs:
      - files: [monitor.json]
