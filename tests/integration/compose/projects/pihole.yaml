services:
  pihole:
    image: pihole/pihole:2025.02.0
    domainname: home.arpa
    ports: ["192.168.1.2:53:53/tcp", "192.168.1.2:53:53/udp", "8053:80"]
    dns: [127.0.0.1, 192.168.1.1]
    dns_opt: ["ndots:1"]
    cap_add: [NET_ADMIN]
