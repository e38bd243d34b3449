services:
  kafka:
    image: apache/kafka:3.9.0
    hostname: "kafka-{{.Task.Slot}}"
    environment: {KAFKA_NODE_ID: "{{.Task.Slot}}"}
    ports: [{target: 9094, published: 9094, mode: host}]
    volumes: ["log:/var/lib/kafka"]
    deploy:
      replicas: 3
      endpoint_mode: dnsrr
      placement: {max_replicas_per_node: 1}
volumes:
  log: {name: "kafka-{{.Task.Slot}}"}
