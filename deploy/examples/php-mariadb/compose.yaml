# A guestbook: nginx in front of PHP, with MariaDB and a volume of uploads.
#
#   shoal env set DB_PASSWORD
#   shoal deploy
#   curl -F name=Ada -F file=@photo.jpg http://NODE:8080/

services:
  nginx:
    image: nginx:1.28
    restart: unless-stopped
    ports:
      - "8080:80"
    volumes:
      - ./nginx.conf:/etc/nginx/conf.d/default.conf:ro
      - ./public:/var/www/html:ro
      - uploads:/var/www/uploads:ro
    depends_on:
      - php
    healthcheck:
      test: curl -fsS -o /dev/null http://localhost/style.css
      interval: 10s

  php:
    build: ./php
    restart: unless-stopped
    environment:
      DB_PASSWORD: ${DB_PASSWORD:?}
    volumes:
      - ./public:/var/www/html:ro
      - uploads:/var/www/uploads
    depends_on:
      db:
        condition: service_healthy

  db:
    image: mariadb:10.11
    restart: unless-stopped
    environment:
      MARIADB_RANDOM_ROOT_PASSWORD: "1"
      MARIADB_DATABASE: guestbook
      MARIADB_USER: guestbook
      MARIADB_PASSWORD: ${DB_PASSWORD:?}
    volumes:
      - ./schema.sql:/docker-entrypoint-initdb.d/schema.sql:ro
      - db:/var/lib/mysql
    healthcheck:
      test: [CMD, healthcheck.sh, --connect, --innodb_initialized]
      interval: 10s
      start_period: 2m

volumes:
  db:
  uploads:
