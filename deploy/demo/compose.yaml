# The quickstart's app. It is made of busybox alone, so that it needs no registry.
name: demo

services:
  web:
    build: web
    init: true
    environment:
      GREETING: ${GREETING:-Hello}
    depends_on:
      database:
        condition: service_healthy
    deploy:
      replicas: 2
    develop:
      watch:
        - action: rebuild
          path: web

  worker:
    image: busybox
    init: true
    command: sh -c 'while :; do echo "job $$(echo jobs | nc database 7000) done"; sleep 5; done'
    depends_on:
      database:
        condition: service_healthy

  database:
    image: busybox
    init: true
    command: nc -ll -p 7000 -e sh /count.sh
    volumes:
      - data:/data
      - ./count.sh:/count.sh:ro
    healthcheck:
      test: echo ping | nc 127.0.0.1 7000 | grep -q pong
      start_period: 1m
      start_interval: 200ms

volumes:
  data:
