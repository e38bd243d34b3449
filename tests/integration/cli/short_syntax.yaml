# Each short form, and YAML that parsers disagree about.
version: "3.8"
name: Short.Forms
x-defaults: &defaults
  image: app:1
  restart: no
  labels: {tier: back}
x-more: &more
  image: never
  init: "true"
services:
  scalars:
    <<: [*defaults, *more]
    labels: [a=b=c, empty]
    environment:
      COUNTRY: NO
      SWITCH: on
      TRUTH: True
      TIME: 22:22
      OCTAL: 0755
      NEW_OCTAL: 0o17
      NOT_OCTAL: 089
      HEX: 0x1F
      GROUPED: 1_000
      VERSION: 1.10
      WHOLE: 2.0
      EXPONENT: 1e3
      LARGE: 12345678.5
      SMALL: 0.00001
      TAGGED: !!str 1.10
      EQUALS: =
      EMPTY: ""
      UNSET: ~
      FROM_SHELL:
      FOLDED: >
        one
        two
    x-own: {kept: [1, true]}
  ports:
    image: app:1
    expose: [80, 53/udp]
    ports:
      - 22:22
      - 3000
      - 4000-4001
      - 5000-5001:6000-6001/UDP
      - 7000-7010:70
      - 127.0.0.1:8001:8001
      - 127.0.0.1::5000
      - "[::1]:6001:6001"
      - "::1:6002:6002"
      - {target: "80", published: 8080, mode: host, name: web}
    networks: [front, old]
    links: ["scalars:other"]
    dns: 192.0.2.53
    dns_search: example.test
    extra_hosts: ["b:192.0.2.1", "a=::1", "c:[::2]", "a:host-gateway"]
  mounts:
    image: app:1
    tmpfs: /run
    devices: [/dev/fuse, "/dev/a:/dev/b:r"]
    volumes_from: ["scalars:ro"]
    network_mode: service:ports
    volumes:
      - /anonymous/
      - data:/data:ro,nocopy
      - ./compose.yaml:/file:ro
      - .:/here:cached
      - ../:/above:z,rshared
      - /etc/ssl:/ssl
      - ~/home:/home
      - {type: bind, source: plain, target: /plain, read_only: "yes"}
      - {type: bind, source: /a, target: /a, bind: {create_host_path: false}}
      - {type: bind, source: /b, target: /b, bind: {create_host_path: true}}
      - {type: tmpfs, target: /tmp, tmpfs: {size: 1m, mode: 01777}}
    secrets: [key, {source: outer, target: other, uid: "1", mode: 0440}]
    configs: [text, {source: text, target: /t, mode: "0400"}, {source: text, target: /u, mode: 440}]
  limits:
    image: app:1
    command: sh -c 'echo "a b"' c\ d "e\"f" "" "g\h" x#y
    entrypoint: ""
    depends_on: [scalars]
    pull_policy: if_not_present
    cpus: "0.5"
    mem_limit: 1g
    memswap_limit: -1
    mem_swappiness: 10
    shm_size: 64MB
    stop_grace_period: 90s
    group_add: [100, mail]
    sysctls: [net.core.somaxconn=1024]
    annotations: [a=b]
    gpus: all
    ulimits: {nproc: "100", nofile: {soft: "1", hard: 2}}
    blkio_config: {weight: 300, device_read_bps: [{path: /dev/a, rate: 1mb}]}
    logging: {driver: json-file, options: {max-file: 3}}
    healthcheck: {test: curl -f localhost || exit 1, interval: 1500ms, retries: "3", start_period: 1d}
    post_start: [{command: touch /started, environment: [A=b]}]
    extra_hosts: {a: [192.0.2.1, 192.0.2.2], b: 192.0.2.3}
  deployed:
    depends_on: {limits: {condition: service_healthy, restart: "true"}}
    networks: {front: {aliases: [x], priority: 1, driver_opts: {a: 1}}, default: }
    deploy:
      replicas: "2"
      labels: [a=1]
      update_config: {delay: 60s, parallelism: "2", max_failure_ratio: "0.5"}
      restart_policy: {window: 120s, max_attempts: "3"}
      resources:
        limits: {cpus: "1.5", memory: 50M, pids: "10"}
        reservations: {devices: [{capabilities: [gpu]}, {capabilities: [tpu], count: "1"}]}
    build:
      args: [A=1, FROM_SHELL, UNSET]
      labels: [a=b]
      additional_contexts: [up=.., base=docker-image://base, other=service:built]
      extra_hosts: ["a:192.0.2.1"]
      secrets: [key]
      ssh: [default]
      shm_size: 1m
      no_cache: "true"
      provenance: false
    develop:
      watch:
        - {path: src, action: sync+exec, target: /src, ignore: "*.tmp", exec: {command: kill -HUP 1}}
  built:
    build: https://example.test/app.git#main
networks:
  front: {driver_opts: {mtu: 1400}, labels: [a=b], attachable: "true"}
  old: {external: {name: older}}
  unused:
volumes:
  data:
  unused:
secrets:
  key: {file: compose.yaml}
  outer: {external: true}
configs:
  text: {content: "costs $$5"}
