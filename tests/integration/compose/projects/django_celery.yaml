x-app: &app
  build: files/app
  env_file: [files/app.env, {path: files/local.env, required: false}]
services:
  migrate:
    <<: *app
    command: python manage.py migrate
    depends_on:
      db: {condition: service_healthy}
  app:
    <<: *app
    x-shoal-domain: shop.example.com:8000
    depends_on:
      migrate: {condition: service_completed_successfully}
  worker:
    <<: *app
    command: celery -A shop worker
    scale: 3
    stop_grace_period: 2m
  db:
    image: postgres:17
    healthcheck: {test: pg_isready -U $$POSTGRES_USER, interval: 2s, retries: 20}
