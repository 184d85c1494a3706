  {{name}}:
    <<: *common
    hostname: {{name}}
    entrypoint: ["/xtask", "load"]
    command: [{{targets}}]
    networks: {paxos: {ipv4_address: {{address}}}}
    depends_on: [{{nodes}}]
