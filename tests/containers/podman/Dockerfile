# Stands in for PHP's official image and for the stage that compiles the module, so that no registry is needed.
FROM localhost/debian AS official
ENV PATH=/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin PHP_INI_SCAN_DIR=/usr/local/etc/php/conf.d
WORKDIR /usr/local
RUN mkdir -p etc/php/conf.d etc/php-fpm.d \
    && program() { printf '#!/bin/sh\n%s\n' "$2" >"$1" && chmod 755 "$1"; } \
    && program bin/php 'exec /usr/bin/php -c /usr/local/etc/php "$@"' \
    && program sbin/php-fpm 'exec /usr/sbin/php-fpm8.2 -c /usr/local/etc/php -y /usr/local/etc/php-fpm.conf "$@"' \
    && program bin/docker-php-ext-enable 'echo extension=/usr/local/lib/php/extensions/$1.so >$PHP_INI_SCAN_DIR/docker-php-ext-$1.ini' \
    && printf '%s\n' '[global]' daemonize=no error_log=/proc/self/fd/2 'include=/usr/local/etc/php-fpm.d/*.conf' >etc/php-fpm.conf \
    && printf '%s\n' '[www]' listen=9000 user=www-data pm=static pm.max_children=2 >etc/php-fpm.d/www.conf
COPY page.php /var/www/html/
WORKDIR /var/www/html

FROM official AS build
COPY ephpm_kv.so /usr/local/lib/php/extensions/
COPY ephpm-kv /usr/local/bin/
