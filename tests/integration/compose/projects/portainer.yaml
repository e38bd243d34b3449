version: "3.2"
services:
  agent:
    image: portainer/agent:2.21.0
    volumes: ["/var/run/docker.sock:/var/run/docker.sock"]
    networks: [agents]
    deploy: {mode: global}
  portainer:
    image: portainer/portainer-ce:2.21.0
    command: -H tcp://tasks.agent:9001 --tlsskipverify
    networks: [agents]
    deploy:
      placement: {constraints: [node.role == manager]}
networks:
  agents: {driver: overlay, attachable: true}
