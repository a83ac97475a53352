# PHP's official php-fpm image with ephpm_kv.
ARG PHP=8.5
ARG OS=trixie

FROM rust:1-${OS} AS rust

FROM php:${PHP}-fpm-${OS} AS build
COPY --from=rust /usr/local/cargo /usr/local/cargo
COPY --from=rust /usr/local/rustup /usr/local/rustup
ENV CARGO_HOME=/usr/local/cargo RUSTUP_HOME=/usr/local/rustup
RUN if command -v apk; then apk add --no-cache $PHPIZE_DEPS clang-dev; \
    else apt-get update && apt-get install -y --no-install-recommends libclang-dev; fi
COPY . /src
WORKDIR /src/ext
RUN phpize && ./configure --with-rust=$CARGO_HOME/bin && make && make install

FROM php:${PHP}-fpm-${OS}
# Rust needs libgcc to unwind, and Alpine does not include it.
RUN if command -v apk; then apk add --no-cache libgcc; fi
COPY --from=build /usr/local/lib/php/extensions /usr/local/lib/php/extensions
COPY --from=build /usr/local/bin/ephpm-kv /usr/local/bin/
RUN docker-php-ext-enable ephpm_kv
# The official image has no php.ini. Without this line, php-fpm drops the warnings of its start.
RUN echo log_errors=1 >/usr/local/etc/php/conf.d/00-log-errors.ini
# For snapshots, whichever user runs the server. Each server makes a private directory here, which no other user can remove.
RUN mkdir -m 1777 /var/lib/ephpm_kv
# As in the official image. At this signal php-fpm finishes its requests, and the node leaves in order.
STOPSIGNAL SIGQUIT
CMD ["php-fpm"]
