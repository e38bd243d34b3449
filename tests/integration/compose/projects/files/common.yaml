services:
  base:
    image: example/shop:3
    restart: always
    environment: {LOG_LEVEL: info}
