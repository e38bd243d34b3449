services:
  elasticsearch:
    image: elasticsearch:8.16.0
    environment: {discovery.type: single-node, xpack.security.enabled: false}
    ulimits: {memlock: {soft: -1, hard: -1}, nofile: 65536}
    cap_add: [IPC_LOCK]
    mem_limit: 2g
    memswap_limit: 2g
    cpus: 1.5
