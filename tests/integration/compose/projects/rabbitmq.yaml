services:
  rabbitmq:
    image: rabbitmq:4-management
    hostname: rabbit
    restart: on-failure:5
    healthcheck: {test: [CMD, rabbitmq-diagnostics, ping], timeout: 10s, start_period: 1m30s}
    logging:
      driver: json-file
      options: {max-size: 10m, max-file: "3"}
