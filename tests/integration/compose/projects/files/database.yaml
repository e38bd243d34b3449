services:
  db:
    image: postgres:17
    volumes: ["db:/var/lib/postgresql/data", "./schema.sql:/docker-entrypoint-initdb.d/1.sql:ro"]
volumes:
  db:
