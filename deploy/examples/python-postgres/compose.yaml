# A Flask app that stores notes in PostgreSQL. A worker counts their words, from a queue in Redis.
#
#   shoal env set DB_PASSWORD
#   shoal deploy
#   curl -d text='two words' http://NODE:8000/notes

x-app: &app
  build: ./app
  environment:
    PGHOST: db
    PGUSER: notes
    PGPASSWORD: ${DB_PASSWORD:?}
    REDIS_URL: redis://redis:6379

x-after-migration: &after-migration
  migrate:
    condition: service_completed_successfully
  redis:
    condition: service_healthy

services:
  web:
    <<: *app
    restart: unless-stopped
    ports:
      - "8000:8000"
    deploy:
      replicas: 2
    depends_on: *after-migration
    healthcheck:
      test: python -c "import urllib.request as r; r.urlopen('http://localhost:8000/')"
      interval: 10s
      start_period: 1m

  worker:
    <<: *app
    restart: unless-stopped
    command: rq worker --url redis://redis:6379
    depends_on: *after-migration

  migrate:
    <<: *app
    command: flask --app notes migrate
    depends_on:
      db:
        condition: service_healthy

  db:
    image: postgres:15
    restart: unless-stopped
    environment:
      POSTGRES_USER: notes
      POSTGRES_PASSWORD: ${DB_PASSWORD:?}
    volumes:
      - db:/var/lib/postgresql/data
    healthcheck:
      test: pg_isready -h localhost -U notes
      interval: 10s
      start_period: 1m

  redis:
    image: redis:7
    restart: unless-stopped
    command: redis-server --appendonly yes --appendfsync always
    volumes:
      - queue:/data
    healthcheck:
      test: [CMD, redis-cli, ping]
      interval: 10s
      start_period: 1m

volumes:
  db:
  queue:
