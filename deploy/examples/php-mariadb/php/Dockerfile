FROM php:8.2-fpm
RUN docker-php-ext-install pdo_mysql
RUN mkdir -p /var/www/uploads && chown www-data:www-data /var/www/uploads
