services:
  db:
    image: debian-packages:12
    pull_policy: never
    entrypoint: start-postgres
    stop_signal: SIGINT
    restart: unless-stopped
    volumes:
      - ./data:/var/lib/postgresql/data
      - ./init:/docker-entrypoint-initdb.d:ro
    healthcheck: &check
      test: pg_isready -h db
      interval: 30s
      start_period: 60s
      start_interval: ${START_INTERVAL:-0s}
  migrate:
    build: web
    command: [psql, -v, ON_ERROR_STOP=1, -f, /migrations.sql]
    environment: &database {PGHOST: db, PGUSER: postgres}
    depends_on:
      db: {condition: service_healthy}
  web:
    build: web
    user: "33:33"
    init: true
    restart: unless-stopped
    environment: *database
    volumes:
      - ./uploads:/uploads
    healthcheck:
      <<: *check
      test: wget -qO- http://127.0.0.1:8000/
    depends_on:
      migrate: {condition: service_completed_successfully}
  proxy:
    image: debian-packages:12
    pull_policy: never
    command: [nginx, -g, daemon off;]
    stop_signal: SIGQUIT
    restart: unless-stopped
    ports: ["80:80"]
    volumes:
      - ./nginx.conf:/etc/nginx/nginx.conf
    depends_on:
      web: {condition: service_healthy}
