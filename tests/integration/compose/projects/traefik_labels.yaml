services:
  whoami:
    image: traefik/whoami
    networks: [proxy]
    deploy:
      labels:
        - traefik.enable=true
        - traefik.http.routers.whoami.rule=Host(`whoami.example.com`)
        - traefik.http.services.whoami.loadbalancer.server.port=80
networks:
  proxy: {external: true}
