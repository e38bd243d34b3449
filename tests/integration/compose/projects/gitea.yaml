networks:
  gitea: {external: false}
services:
  server:
    image: gitea/gitea:1.23
    container_name: gitea
    environment: [USER_UID=1000, USER_GID=1000]
    networks: [gitea]
    volumes: ["data:/data", "/etc/localtime:/etc/localtime:ro"]
    ports: ["3000:3000", "222:22"]
volumes:
  data: {driver: local}
