services:
  vote:
    image: example/vote:2
    networks: [front, back]
    deploy:
      replicas: 2
      update_config: {parallelism: 2, order: start-first, failure_action: rollback}
      restart_policy: {condition: on-failure, delay: 10s, max_attempts: 3, window: 120s}
      resources:
        limits: {cpus: "0.35", memory: 128M}
        reservations: {memory: 64M}
  redis:
    image: redis:7
    networks:
      back: {aliases: [queue]}
networks:
  front:
  back: {internal: true, driver_opts: {encrypted: "true"}}
