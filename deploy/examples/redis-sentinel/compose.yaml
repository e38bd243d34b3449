# A Redis master with two replicas, and three Sentinels that promote a replica when it fails.
#
#   shoal deploy
#   shoal exec sentinel1 redis-cli -p 26379 sentinel get-master-addr-by-name main
#
# Both programs record the current master in their configuration file. So each gets a copy in its
# volume at its first start, and keeps that.

x-redis: &redis
  image: redis:7
  restart: unless-stopped
  user: redis
  command:
    - sh
    - -c
    - |
      [ -f redis.conf ] || echo "$${MASTER:+replicaof $$MASTER 6379}" >redis.conf
      exec redis-server redis.conf --appendonly yes --replica-announce-ip $$HOSTNAME
  healthcheck:
    test: redis-cli info replication | grep -E 'role:master|master_link_status:up'
    interval: 10s
    retries: 12  # longer than a failover takes
    start_period: 1m

x-sentinel: &sentinel
  image: redis:7
  restart: unless-stopped
  user: redis
  command:
    - sh
    - -c
    - |
      [ -f sentinel.conf ] || cat /etc/sentinel.conf >sentinel.conf
      exec redis-server sentinel.conf --sentinel
  configs: [{source: sentinel, target: /etc/sentinel.conf}]
  depends_on: [redis1]
  healthcheck:
    test: redis-cli -p 26379 sentinel ckquorum main | grep ^OK
    interval: 10s
    retries: 12
    start_period: 1m

services:
  redis1:
    <<: *redis
    hostname: redis1
    volumes: [redis1:/data]
  redis2:
    <<: *redis
    hostname: redis2
    environment: {MASTER: redis1}
    volumes: [redis2:/data]
  redis3:
    <<: *redis
    hostname: redis3
    environment: {MASTER: redis1}
    volumes: [redis3:/data]

  sentinel1:
    <<: *sentinel
    volumes: [sentinel1:/data]
  sentinel2:
    <<: *sentinel
    volumes: [sentinel2:/data]
  sentinel3:
    <<: *sentinel
    volumes: [sentinel3:/data]

configs:
  sentinel: {file: sentinel.conf}

volumes:
  redis1:
  redis2:
  redis3:
  sentinel1:
  sentinel2:
  sentinel3:
