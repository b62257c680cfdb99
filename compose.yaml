# `docker compose up` starts a server and a read replica that follows it. Both serve HTTP and the Redis protocol:
#
#   server    localhost:8080 and localhost:6379
#   replica   localhost:8090 and localhost:6390
#
# Two profiles start nodes of a cluster beside them (docs/scaling.md). HTTP is on localhost:8081 to 8086, the Redis protocol on
# localhost:6381 to 6386:
#
#   docker compose --profile three up   node1 to node3: a replica set, in which any node may die
#   docker compose --profile six up     node4 to node6 too: a second set, which takes half of the keys
#
# With one set, each of localhost:7381 to 7383 connects a plain Redis client to the current primary (docs/clients.md).
#
# A third profile shows server and replica in Grafana, on http://localhost:3000, and their alerts on http://localhost:9090/alerts:
#
#   docker compose --profile watch up
#
# Stored data is kept in volumes. `docker compose down` keeps them, `docker compose down -v` deletes them.

x-node: &node
  build: .
  restart: unless-stopped
  # A stop takes 5 seconds. The rest is for a slow disk, which has to sync the end of the log.
  stop_grace_period: 1m
  # The server needs no privileges, and writes only to its volume.
  read_only: true
  # For the scratch files of `export` and `import`.
  tmpfs: [/tmp]
  cap_drop: [ALL]
  security_opt: [no-new-privileges:true]

x-environment: &environment
  # There is no password here. Only this machine and the containers of this file reach the servers, because the
  # ports below are published on 127.0.0.1. Before you publish them elsewhere, replace this line by an
  # EMBERKEEP_ADMIN_KEY.
  EMBERKEEP_INSECURE_NO_AUTH: "true"
  # Nodes prove this to each other. A server that requires keys or a password refuses this default, so choose your own then.
  EMBERKEEP_PEER_KEY: ${EMBERKEEP_PEER_KEY:-known-to-everyone}
  # The nodes share one machine, so none may take its default share of the memory. A full node refuses writes.
  EMBERKEEP_MAX_MEMORY: ${EMBERKEEP_MAX_MEMORY:-1GiB}
  EMBERKEEP_EVICTION: ${EMBERKEEP_EVICTION:-noeviction}

x-first-set: &first-set
  <<: *environment
  EMBERKEEP_PEERS: http://node1:8080,http://node2:8080,http://node3:8080
  EMBERKEEP_PRIMARY_PORT: "7379"
  # On the Redis port, clients use their cluster mode, also while there is one set.
  EMBERKEEP_REDIS_CLUSTER: "true"

x-second-set: &second-set
  <<: *environment
  EMBERKEEP_PEERS: http://node4:8080,http://node5:8080,http://node6:8080
  EMBERKEEP_JOIN: http://node1:8080

services:
  server:
    <<: *node
    environment: *environment
    ports: ["127.0.0.1:8080:8080", "127.0.0.1:6379:6379"]
    volumes: ["server:/data"]

  replica:
    <<: *node
    environment:
      <<: *environment
      EMBERKEEP_REPLICA_OF: http://server:8080
    ports: ["127.0.0.1:8090:8080", "127.0.0.1:6390:6379"]
    volumes: ["replica:/data"]
    depends_on:
      server: { condition: service_healthy }

  node1:
    <<: *node
    profiles: [three, six]
    environment: { <<: *first-set, EMBERKEEP_NODE_ID: node1, EMBERKEEP_ADVERTISE_RESP: "localhost:6381" }
    ports: ["127.0.0.1:8081:8080", "127.0.0.1:6381:6379", "127.0.0.1:7381:7379"]
    volumes: ["node1:/data"]

  node2:
    <<: *node
    profiles: [three, six]
    environment: { <<: *first-set, EMBERKEEP_NODE_ID: node2, EMBERKEEP_ADVERTISE_RESP: "localhost:6382" }
    ports: ["127.0.0.1:8082:8080", "127.0.0.1:6382:6379", "127.0.0.1:7382:7379"]
    volumes: ["node2:/data"]

  node3:
    <<: *node
    profiles: [three, six]
    environment: { <<: *first-set, EMBERKEEP_NODE_ID: node3, EMBERKEEP_ADVERTISE_RESP: "localhost:6383" }
    ports: ["127.0.0.1:8083:8080", "127.0.0.1:6383:6379", "127.0.0.1:7383:7379"]
    volumes: ["node3:/data"]

  node4:
    <<: *node
    profiles: [six]
    environment: { <<: *second-set, EMBERKEEP_NODE_ID: node4, EMBERKEEP_ADVERTISE_RESP: "localhost:6384" }
    ports: ["127.0.0.1:8084:8080", "127.0.0.1:6384:6379"]
    volumes: ["node4:/data"]

  node5:
    <<: *node
    profiles: [six]
    environment: { <<: *second-set, EMBERKEEP_NODE_ID: node5, EMBERKEEP_ADVERTISE_RESP: "localhost:6385" }
    ports: ["127.0.0.1:8085:8080", "127.0.0.1:6385:6379"]
    volumes: ["node5:/data"]

  node6:
    <<: *node
    profiles: [six]
    environment: { <<: *second-set, EMBERKEEP_NODE_ID: node6, EMBERKEEP_ADVERTISE_RESP: "localhost:6386" }
    ports: ["127.0.0.1:8086:8080", "127.0.0.1:6386:6379"]
    volumes: ["node6:/data"]

  prometheus:
    image: prom/prometheus:v3.5.0
    profiles: [watch]
    ports: ["127.0.0.1:9090:9090"]
    volumes:
      - ./deploy/prometheus/prometheus.yml:/etc/prometheus/prometheus.yml:ro
      - ./deploy/prometheus/alerts.yml:/etc/prometheus/alerts.yml:ro

  grafana:
    image: grafana/grafana:12.2.1
    profiles: [watch]
    ports: ["127.0.0.1:3000:3000"]
    environment:
      # Users of this machine can look without a password.
      GF_AUTH_ANONYMOUS_ENABLED: "true"
      GF_DASHBOARDS_DEFAULT_HOME_DASHBOARD_PATH: /boards/emberkeep.json
    volumes:
      - ./deploy/grafana/datasource.yml:/etc/grafana/provisioning/datasources/emberkeep.yml:ro
      - ./deploy/grafana/boards.yml:/etc/grafana/provisioning/dashboards/emberkeep.yml:ro
      - ./deploy/grafana/emberkeep.json:/boards/emberkeep.json:ro

volumes:
  server:
  replica:
  node1:
  node2:
  node3:
  node4:
  node5:
  node6:
