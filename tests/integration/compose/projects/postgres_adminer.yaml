services:
  db:
    image: postgres:17
    shm_size: 128mb
    ports: ["127.0.0.1:5432:5432"]
    secrets: [{source: password, uid: "999", mode: 0400}]
    volumes:
      - ./files/init.sh:/docker-entrypoint-initdb.d/0.sh:ro
      - ./files/schema.sql:/docker-entrypoint-initdb.d/1.sql:ro
  adminer:
    image: adminer
    profiles: [debug]
secrets:
  password: {environment: POSTGRES_PASSWORD}
