services:
  laravel.test:
    image: example/laravel:8.4
    extra_hosts: ["host.docker.internal:host-gateway"]
    ports: ["${APP_PORT:-80}:80"]
    networks: [sail]
networks:
  sail: {driver: bridge}
