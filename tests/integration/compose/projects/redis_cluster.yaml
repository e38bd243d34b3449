services:
  redis-1:
    image: redis:7
    networks:
      redis: {ipv4_address: 172.28.0.11}
networks:
  redis:
    ipam: {config: [{subnet: 172.28.0.0/24}]}
