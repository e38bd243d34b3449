services:
  postfix:
    image: example/postfix:3
    ports: ["0.0.0.0:25:25", "11334:11334"]
networks:
  default:
    driver: bridge
    enable_ipv6: true
    driver_opts:
      com.docker.network.bridge.name: br-mail
      com.docker.network.bridge.host_binding_ipv4: 127.0.0.1
    ipam: {driver: default, config: [{subnet: 172.22.1.0/24}, {subnet: "fd4d:6169:6c63::/64"}]}
