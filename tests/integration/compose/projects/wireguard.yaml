services:
  wireguard:
    image: linuxserver/wireguard
    cap_add: [SYS_MODULE, NET_ADMIN]
    sysctls: [net.ipv4.conf.all.src_valid_mark=1]
    ports: ["51820:51820/udp"]
    volumes: ["/lib/modules:/lib/modules"]
