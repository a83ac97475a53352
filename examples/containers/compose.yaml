# Three php-fpm hosts as one cluster. See docs/CONTAINERS.md. Needs Compose 2.23.1.
#
#   (umask 077; openssl rand -hex 32 > ephpm_kv.secret)
#   docker compose up --wait
#   docker compose exec web1 ephpm-kv status
#
# Add your web server as a service, and let it pass requests to web1:9000, web2:9000 and web3:9000.

x-host: &host
  # Your application's image, built from php-ephpm_kv.
  image: php-ephpm_kv
  restart: unless-stopped
  # process_control_timeout, and time for handing the keys over and for the snapshot.
  stop_grace_period: 30s
  # If other programs share the container, this lets the node run ahead of busy workers. A rootless engine refuses it.
  # ulimits: { nice: 30 }
  secrets:
    - ephpm_kv
  configs:
    - source: php
      target: /usr/local/etc/php/conf.d/zz-ephpm_kv.ini
    - source: fpm
      target: /usr/local/etc/php-fpm.d/zz-ephpm_kv.conf
  healthcheck:
    test: [CMD, ephpm-kv, ready]
    interval: 2s
    timeout: 3s
    start_period: 60s

# Each host has a volume for its snapshot. It also has a fixed name, because a snapshot names the other hosts.
services:
  web1:
    <<: *host
    hostname: web1
    volumes:
      - web1:/var/lib/ephpm_kv
  web2:
    <<: *host
    hostname: web2
    volumes:
      - web2:/var/lib/ephpm_kv
  web3:
    <<: *host
    hostname: web3
    volumes:
      - web3:/var/lib/ephpm_kv

volumes:
  web1:
  web2:
  web3:

secrets:
  ephpm_kv:
    file: ./ephpm_kv.secret

configs:
  php:
    content: |
      ephpm_kv.bind=0.0.0.0:7400
      ephpm_kv.join=web1,web2,web3
      ephpm_kv.secret_file=/run/secrets/ephpm_kv
  fpm:
    content: |
      [global]
      ; At a stop, running requests get this long to finish.
      process_control_timeout = 10s
