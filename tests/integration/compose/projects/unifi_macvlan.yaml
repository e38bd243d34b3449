services:
  controller:
    image: linuxserver/unifi-network-application
    networks: [lan]
networks:
  lan:
    driver: macvlan
    driver_opts: {parent: eth0}
    ipam: {config: [{subnet: 192.168.1.0/24, gateway: 192.168.1.1, ip_range: 192.168.1.192/28}]}
