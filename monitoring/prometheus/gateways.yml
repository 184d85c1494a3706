# Gateways that are not in the inventory: list each `paxosctl gateway --http` address and set the
# cluster name. Prometheus picks up changes automatically. `paxosctl monitor` never overwrites this
# file.
- targets: []  # for example, ["10.0.1.5:7383", "10.0.1.6:7383"]
  labels: {cluster: NAME}
