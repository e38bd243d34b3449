services:
  wordpress:
    image: wordpress:6
    restart: always
    ports: ["8080:80"]
    environment: {WORDPRESS_DB_HOST: db, WORDPRESS_DB_PASSWORD: "${DB_PASSWORD:-example}"}
    volumes: ["html:/var/www/html"]
    depends_on: [db]
  db:
    image: mariadb:11
    restart: always
    command: --max-allowed-packet=64M
    expose: [3306]
    volumes: ["db:/var/lib/mysql"]
volumes: {html: , db: }
