# These are common uses of the official Redis image. Only the image differs.
services:
  plain:
    image: emberkeep:redis
    ports: ["127.0.0.1:7001:6379"]
    volumes: ["/srv/redis:/data"]
    healthcheck:
      test: ["CMD-SHELL", "redis-cli ping | grep PONG"]
      start_period: 10m
  flags:
    image: emberkeep:redis
    command: --appendonly yes --maxmemory 64mb --maxmemory-policy allkeys-lru
    user: redis
    ports: ["127.0.0.1:7002:6379"]
  shell:
    image: emberkeep:redis
    command: sh -c 'exec redis-server --requirepass "$$PASSWORD"'
    environment: { PASSWORD: secret }
    ports: ["127.0.0.1:7003:6379"]
  file:
    image: emberkeep:redis
    command: redis-server /usr/local/etc/redis/redis.conf
    volumes: ["/srv/redis.conf:/usr/local/etc/redis/redis.conf:ro"]
    ports: ["127.0.0.1:7004:6379"]
