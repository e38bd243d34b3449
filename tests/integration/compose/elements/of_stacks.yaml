# All that `docker stack deploy` honours too.
version: "3.13"
services:
  process:
    image: example/web:1
    entrypoint: /bin/sh -c
    command: ["echo $$HOME"]
    environment: {B: 1, A: "", A-B: x, UNSET: }
    env_file: ../projects/files/app.env
    cap_add: [net_admin, CAP_CHOWN]
    cap_drop: [MKNOD, NET_ADMIN]
    dns: 192.0.2.53
    dns_search: [b.example, a.example]
    extra_hosts: ["z:192.0.2.1", "a:2001:db8::1"]
    healthcheck: {test: "true", interval: 1m30s, timeout: 1.5s, retries: 4, start_period: 9s, start_interval: 2s}
    hostname: web
    init: false
    isolation: default
    labels: [empty, a=b]
    logging: {driver: local, options: {max-file: 3}}
    read_only: true
    restart: on-failure
    stdin_open: true
    stop_grace_period: 0s
    stop_signal: SIGUSR1
    sysctls: {net.core.somaxconn: 1024}
    tty: true
    ulimits: {nproc: 100, nofile: {soft: 10, hard: 20}}
    user: www
    working_dir: /srv/
  files:
    image: example/web:1
    healthcheck: {disable: true}
    secrets:
      - {source: token, target: /run/secrets/token, uid: "1", gid: "2", mode: 0440}
      - shared
    configs:
      - {source: site, target: /etc/site.conf, uid: "3", gid: "4", mode: 0555}
      - shared
    volumes:
      - data:/data/
      - /anonymous
      - /etc/ssl/:/ssl:ro
      - {type: volume, source: shared, target: /shared, read_only: true, volume: {nocopy: true}}
      - {type: bind, source: /sys, target: /host, consistency: cached, bind: {propagation: rslave}}
      - {type: tmpfs, target: /tmp, tmpfs: {size: 10000}}
  served:
    image: example/web:1
    ports: ["9000", "53:53/udp", "53:53", "8000-8001:80", {target: 81, published: 81, protocol: udp, mode: host}]
    networks:
      shared:
      back: {aliases: [z, a], driver_opts: {note: x}}
    deploy:
      replicas: 2
      labels: {team: web}
      endpoint_mode: vip
      update_config: {parallelism: 0, delay: 1s, failure_action: rollback, monitor: 2s, max_failure_ratio: 0.1, order: start-first}
      rollback_config: {parallelism: 3, delay: 3s, failure_action: continue, monitor: 4s, max_failure_ratio: 0.3, order: stop-first}
      restart_policy: {condition: any, delay: 0s, max_attempts: 2, window: 1h}
      placement:
        constraints: [node.role==worker, node.labels.disk != hdd]
        preferences: [{spread: node.labels.zone}]
        max_replicas_per_node: 1
      resources:
        limits: {cpus: "1.001", memory: 1.5G, pids: 50}
        reservations:
          cpus: "0.07"
          memory: 20M
          generic_resources: [{discrete_resource_spec: {kind: ssd, value: 2}}]
  job:
    image: docker.io/library/busybox
    cap_add: [ALL, KILL]
    deploy: {mode: replicated-job, replicas: 2}
  everywhere:
    image: example/web:1
    networks: [outside]
    deploy: {mode: global-job}
networks:
  back:
    name: backend
    driver_opts: {encrypted: ""}
    internal: true
    attachable: true
    labels: {tier: back}
    ipam: {driver: default, config: [{subnet: 172.30.0.0/24}]}
  shared: {external: {name: proxy}}
  outside: {external: true, name: host}
volumes:
  data: {name: named, driver: local, driver_opts: {type: tmpfs, device: tmpfs}, labels: {a: b}}
  shared: {external: {name: existing}}
secrets:
  token: {name: token-1, file: ../projects/files/password.txt, labels: {a: b}, template_driver: golang}
  shared: {external: {name: existing}}
configs:
  site: {name: site-1, file: ../projects/files/nginx.conf, labels: {a: b}, template_driver: golang}
  shared: {external: {name: existing}}
