version: "3.8"
services:
  app:
    image: nextcloud:30
    links: ["mariadb:mysql"]
    volumes: ["nextcloud:/var/www/html:z"]
    ports: ["8080:80"]
  cron:
    image: nextcloud:30
    entrypoint: /cron.sh
    volumes: ["nextcloud:/var/www/html"]
  mariadb:
    image: mariadb:11
    environment: {MARIADB_ROOT_PASSWORD_FILE: /run/secrets/root}
    secrets: [root]
volumes: {nextcloud: }
secrets:
  root: {file: ./files/password.txt}
