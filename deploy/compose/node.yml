  {{name}}:
    <<: *common
    hostname: {{name}}
    command: ["--config", "/paxos/node.toml"]
    # The node must not change its settings, because `paxosctl` uses them outside the container.
    volumes: ["./{{name}}:/paxos:ro", "./{{name}}/data:/paxos/data"]
    networks: {paxos: {ipv4_address: {{address}}}}
    ports: ["127.0.0.1:{{client_port}}:6379", "127.0.0.1:{{http_port}}:7381"]
    # Before it exits, the node transfers leadership and fsyncs its journal.
    stop_grace_period: 20s
    # A restart does not repair corrupt data, so Docker stops retrying after five failed starts. The node
    # then stays down until the next `up`.
    restart: on-failure:5
    healthcheck:
      test: ["CMD", "/paxos-node", "get", "/healthz", "--config", "/paxos/node.toml"]
      interval: 5s
      timeout: 3s
      start_period: 5s
