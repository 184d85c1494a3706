  {{name}}:
    <<: *common
    hostname: {{name}}
    entrypoint: ["/paxosctl", "dev", "load"]
    command: [{{targets}}]
    networks: {paxos: {ipv4_address: {{address}}}}
    depends_on: [{{nodes}}]
