# All keys that are refused.
services:
  web:
    image: example/web:1
    cpu_count: 1
    cpu_percent: 50
    credential_spec: {file: web.json}
    mac_address: 02:42:ac:11:00:02
    models: [llm]
    pre_start: [{command: migrate}]
    provider: {type: cloud}
    storage_opt: {size: 1G}
    use_api_socket: true
    secrets: [vault]
    gpus: [{capabilities: [tpu], options: {a: b}}]
    deploy: {resources: {reservations: {devices: [{capabilities: [gpu], options: {a: b}}]}}}
    volumes:
      - {type: cluster, source: data, target: /b}
    networks:
      front:
        interface_name: lan0
        ipv4_address: 172.31.0.2
        ipv6_address: 2001:db8::2
        link_local_ips: [169.254.0.2]
        mac_address: 02:42:ac:11:00:02
        priority: 1
        gw_priority: 1
networks:
  front: {enable_ipv4: false, driver_opts: {com.docker.network.bridge.enable_icc: "false"}}
volumes:
  data: {driver: rexray}
secrets:
  vault: {external: true, driver: vault, driver_opts: {a: b}}
models:
  llm: {model: ai/smollm2}
