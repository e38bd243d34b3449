# Three RabbitMQ nodes. A quorum queue has a copy on each, and works while two of them run.
#
#   shoal env set ERLANG_COOKIE
#   shoal env set PASSWORD
#   shoal deploy
#   shoal exec rabbit1 rabbitmqctl cluster_status

x-node: &node
  image: rabbitmq:4.2
  restart: unless-stopped
  environment:
    RABBITMQ_ERLANG_COOKIE: ${ERLANG_COOKIE:?}
    RABBITMQ_DEFAULT_USER: app
    RABBITMQ_DEFAULT_PASS: ${PASSWORD:?}
  stop_grace_period: 1m
  healthcheck:
    test: rabbitmq-diagnostics -q check_running
    interval: 30s
    timeout: 30s
    retries: 10  # a busy node answers late
    start_period: 5m
    start_interval: 15s  # each check starts an Erlang VM

services:
  rabbit1:
    <<: *node
    hostname: rabbit1
    volumes:
      - ./rabbitmq.conf:/etc/rabbitmq/rabbitmq.conf:ro
      - rabbit1:/var/lib/rabbitmq

  rabbit2:
    <<: *node
    hostname: rabbit2
    volumes:
      - ./rabbitmq.conf:/etc/rabbitmq/rabbitmq.conf:ro
      - rabbit2:/var/lib/rabbitmq

  rabbit3:
    <<: *node
    hostname: rabbit3
    volumes:
      - ./rabbitmq.conf:/etc/rabbitmq/rabbitmq.conf:ro
      - rabbit3:/var/lib/rabbitmq

volumes:
  rabbit1:
  rabbit2:
  rabbit3:
