services:
  web:
    build: files/app
    command: bash -c "rm -f tmp/pids/server.pid && rails s -b 0.0.0.0"
    volumes: [".:/rails"]
  db:
    image: postgres:17
    volumes: ["./tmp/db:/var/lib/postgresql/data"]
