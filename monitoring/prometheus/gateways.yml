# Gateways that are not in the inventory: the address of each `paxosctl gateway --http`, and the name
# of their cluster. Prometheus notices a change by itself. `paxosctl monitor` never overwrites this file.
- targets: []  # such as ["10.0.1.5:7383", "10.0.1.6:7383"]
  labels: {cluster: NAME}
