# shellcheck shell=bash
# Checks both images and compose.yaml on a Docker engine. The script `run` beside it calls these functions.

export COMPOSE_ANSI=never BUILDKIT_PROGRESS=plain

print_logs() {
  docker ps --all
  docker ps --all --quiet | xargs -rtn 1 docker logs --tail 20
  journalctl --unit docker --lines 10
}

# Under emulation, frequent health checks would take the whole processor, and the default timeout causes constant elections.
slow_timers() {
  local name common='image: emberkeep, healthcheck: { interval: 2m, timeout: 1m, start_period: 10m, start_interval: 15s }'
  echo services:
  for name in server replica; do echo "  $name: { $common }"; done
  for name in node{1..3}; do echo "  $name: { $common, environment: { EMBERKEEP_ELECTION_TIMEOUT: 15s } }"; done
}

build_images() {
  say "the images build around the binary of the release"
  systemctl start docker
  docker --version
  docker compose version
  # Without a network, a local Debian that already has the packages takes the place of the base image.
  docker import image-base.tar debian:bookworm-slim
  deploy/images dist
  local version
  version=$(dpkg-deb --field dist/*.deb Version)
  docker tag "emberkeep:$version" emberkeep
  docker tag "emberkeep:$version-redis" emberkeep:redis
  docker images
}

check_redis_image() {
  say "Compose files for Redis work with the variant, which loads the dump of a real Redis"
  mkdir /srv/redis
  redis-server --port 7000 --bind 127.0.0.1 --dir /srv/redis >/dev/null &
  eventually prints OK redis-cli -p 7000 SET origin redis
  redis-cli -p 7000 SHUTDOWN SAVE
  wait $!
  echo 'protected-mode yes' >/srv/redis.conf
  local compose=(docker compose --file guest/redis-compose.yaml)
  "${compose[@]}" up --wait
  eventually prints redis redis-cli -p 7001 GET origin
  prints 999 stat --format %u /srv/redis/emberkeep
  eventually prints allkeys-lru redis-cli -p 7002 CONFIG GET maxmemory-policy
  eventually prints 'NOAUTH.*' redis-cli -p 7003 PING
  REDISCLI_AUTH=secret eventually prints PONG redis-cli -p 7003 PING
  eventually prints 'DENIED.*' redis-cli -p 7004 PING
  prints OK docker exec guest-flags-1 valkey-cli -h plain SET greeting hello
  docker restart --signal KILL guest-plain-1
  eventually prints hello redis-cli -p 7001 GET greeting
  "${compose[@]}" stop --timeout 120
  local name
  for name in plain flags shell file; do prints 0 docker inspect --format '{{.State.ExitCode}}' "guest-$name-1"; done
  "${compose[@]}" down
}

first_boot() {
  build_images
  check_redis_image

  say "one container serves with a key"
  EMBERKEEP_ADMIN_KEY=$(cat /proc/sys/kernel/random/uuid)
  export EMBERKEEP_ADMIN_KEY
  docker run -d --name cache -p 8080:8080 -p 6379:6379 -v cache:/data -e EMBERKEEP_ADMIN_KEY emberkeep
  REDISCLI_AUTH=$EMBERKEEP_ADMIN_KEY eventually prints OK redis-cli SET greeting hello
  prints 'NOAUTH.*' redis-cli GET greeting
  docker exec cache /emberkeep health --ready
  docker stop cache
  docker run --rm -v cache:/data emberkeep wal verify --data-dir /data

  say "the replica of compose.yaml follows, and the data outlives the containers"
  slow_timers >compose.override.yaml
  docker compose up --wait
  curl -fsS -X PUT -d hello localhost:8080/v1/keys/greeting
  docker compose down
  docker compose up --wait
  eventually prints hello redis-cli -p 6390 GET greeting
  docker compose down

  say "the replica set takes writes while each node in turn is killed"
  docker compose --profile three up --wait node{1..3}
  local node
  for node in 1 2 3; do
    docker kill "opt-node$node-1"
    eventually prints OK redis-cli -p $((7381 + node % 3)) SET "without$node" acknowledged
    docker start "opt-node$node-1"
    eventually curl -fsS "localhost:808$node/readyz"
  done
  sync
  eventually prints OK redis-cli -p 7381 SET last acknowledged
}

second_boot() {
  say "the replica set starts after a reset, with every write"
  local key
  for key in without{1..3} last; do eventually prints acknowledged redis-cli -p 7382 GET "$key"; done
}
