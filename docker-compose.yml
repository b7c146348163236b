# Three nodes that share nothing but a network, each with a volume of its own, and Redis.
#
#   docker compose up --build --detach                         the cluster; with `docker-compose` the same
#   docker compose --profile observability up --detach         the same, with Prometheus and Grafana
#   docker compose run --rm load lock --duration 10 --verify   load on it, from a container beside it
#   docker compose down                                        ends it; the data stays, unless `--volumes` is said
#
# The addresses are those of `trine up`: REST on 8000 to 8002 (queue), 9000 to 9002 (lock), 7000 to 7002 (cache), the
# native protocol on 4101 to 4103, SQS on 9324 to 9326. They are published on loopback only: there is no TLS.

# No file grows without a limit, the logs of a container neither.
x-logging: &logging
  driver: json-file
  options: { max-size: 10m, max-file: "3" }

x-node: &node
  build: &build
    context: .
    args: {OPT_LEVEL: "${TRINE_OPT_LEVEL:-3}"}
  image: trine:0.6.0
  command: ["serve"]
  # A node that was removed from the cluster ends with code 0, and stays ended.
  restart: on-failure
  # A node drains within 10 s of SIGTERM, and has ended after 14 s even if its disk is full.
  stop_grace_period: 15s
  healthcheck:
    test: ["CMD", "trine", "health", "--deadline-ms", "2000"]
    interval: 3s
    timeout: 4s
    retries: 5
    start_period: 30s
  # The cache's values lie in Redis. The nodes would start without it, but could not give what lies there alone.
  depends_on:
    redis: { condition: service_healthy }
  # A node writes to its volume, and needs no right that a user does not have.
  read_only: true
  cap_drop: [ALL]
  security_opt: ["no-new-privileges:true"]
  logging: *logging

# Clients and peers are inside of this network and know the nodes by name; the HTTP address is for the callers on this
# machine, whom an answer may send to the leader.
x-environment: &environment
  TRINE_MEMBERS: >-
    node1,node1:4101,node1:4201,localhost:9000
    node2,node2:4102,node2:4202,localhost:9001
    node3,node3:4103,node3:4203,localhost:9002
  TRINE_CLUSTER_ID: "7472696e65000001"
  TRINE_DATA_DIR: /var/lib/trine
  # Only this network and this machine reach the nodes. Remove it if you publish a port to others.
  TRINE_INSECURE: "true"
  TRINE_MAIN_MEMORY: redis://redis:6379/0

services:
  node1:
    <<: *node
    environment:
      <<: *environment
      TRINE_NODE: node1
      TRINE_ENDPOINTS: node1:4101
      TRINE_LISTEN_CLIENT: 0.0.0.0:4101
      TRINE_LISTEN_PEER: 0.0.0.0:4201
      TRINE_LISTEN_HTTP: 0.0.0.0:8000 0.0.0.0:9000 0.0.0.0:7000
      TRINE_LISTEN_SQS: 0.0.0.0:9324
    ports: ["127.0.0.1:4101:4101", "127.0.0.1:8000:8000", "127.0.0.1:9000:9000", "127.0.0.1:7000:7000", "127.0.0.1:9324:9324"]
    volumes: ["node1:/var/lib/trine"]

  node2:
    <<: *node
    environment:
      <<: *environment
      TRINE_NODE: node2
      TRINE_ENDPOINTS: node2:4102
      TRINE_LISTEN_CLIENT: 0.0.0.0:4102
      TRINE_LISTEN_PEER: 0.0.0.0:4202
      TRINE_LISTEN_HTTP: 0.0.0.0:8001 0.0.0.0:9001 0.0.0.0:7001
      TRINE_LISTEN_SQS: 0.0.0.0:9325
    ports: ["127.0.0.1:4102:4102", "127.0.0.1:8001:8001", "127.0.0.1:9001:9001", "127.0.0.1:7001:7001", "127.0.0.1:9325:9325"]
    volumes: ["node2:/var/lib/trine"]

  node3:
    <<: *node
    environment:
      <<: *environment
      TRINE_NODE: node3
      TRINE_ENDPOINTS: node3:4103
      TRINE_LISTEN_CLIENT: 0.0.0.0:4103
      TRINE_LISTEN_PEER: 0.0.0.0:4203
      TRINE_LISTEN_HTTP: 0.0.0.0:8002 0.0.0.0:9002 0.0.0.0:7002
      TRINE_LISTEN_SQS: 0.0.0.0:9326
    ports: ["127.0.0.1:4103:4103", "127.0.0.1:8002:8002", "127.0.0.1:9002:9002", "127.0.0.1:7002:7002", "127.0.0.1:9326:9326"]
    volumes: ["node3:/var/lib/trine"]

  # Not published, as many a machine has a Redis of its own: `docker compose exec redis redis-cli` is the way to it.
  redis:
    image: redis:7.2-bookworm
    # Every write is on disk before it is answered, as with the nodes. Protected mode would refuse everybody but this
    # container itself; who can reach the network of the cluster may use Redis.
    command: ["redis-server", "--dir", "/data", "--appendonly", "yes", "--appendfsync", "always", "--protected-mode", "no"]
    restart: unless-stopped
    stop_grace_period: 15s
    healthcheck:
      test: ["CMD-SHELL", "redis-cli ping | grep -q PONG"]
      interval: 3s
      timeout: 4s
      retries: 5
      start_period: 30s
    volumes: ["redis:/data"]
    logging: *logging

  load:
    build: *build
    image: trine:0.6.0
    profiles: ["load"]
    entrypoint: ["trine-loadgen"]
    command: ["queue", "--clients", "32", "--duration", "10", "--verify"]
    environment:
      TRINE_ENDPOINTS: node1:4101,node2:4102,node3:4103
    # It runs once, and says with its exit code whether all was well.
    restart: "no"
    depends_on:
      node1: { condition: service_healthy }
      node2: { condition: service_healthy }
      node3: { condition: service_healthy }
    logging: *logging

  prometheus:
    image: prom/prometheus:v3.5.0
    profiles: ["observability"]
    # The whole folder, so that the rules that the configuration names beside itself are found.
    command: ["--config.file=/etc/trine/prometheus.yml", "--storage.tsdb.path=/prometheus", "--storage.tsdb.retention.time=15d"]
    restart: unless-stopped
    stop_grace_period: 15s
    healthcheck:
      # A query is refused until it is ready. `promtool check ready` would say so too, but older releases do not know it.
      test: ["CMD", "promtool", "query", "instant", "http://localhost:9090", "vector(1)"]
      interval: 3s
      timeout: 4s
      retries: 5
      start_period: 30s
    volumes: ["./grafana:/etc/trine:ro", "prometheus:/prometheus"]
    ports: ["127.0.0.1:9090:9090"]
    logging: *logging

  grafana:
    image: grafana/grafana:12.1.0
    profiles: ["observability"]
    environment:
      GF_AUTH_ANONYMOUS_ENABLED: "true"
      GF_AUTH_ANONYMOUS_ORG_ROLE: Viewer
      GF_DASHBOARDS_DEFAULT_HOME_DASHBOARD_PATH: /etc/grafana/dashboards/overview.json
    restart: unless-stopped
    stop_grace_period: 15s
    healthcheck:
      test: ["CMD-SHELL", "wget -q -O /dev/null http://localhost:3000/api/health"]
      interval: 3s
      timeout: 4s
      retries: 5
      # At its first start Grafana fills its database, which takes a while.
      start_period: 60s
    depends_on:
      prometheus: { condition: service_healthy }
    volumes:
      - ./grafana/provisioning:/etc/grafana/provisioning:ro
      - ./grafana/dashboards:/etc/grafana/dashboards:ro
      - grafana:/var/lib/grafana
    ports: ["127.0.0.1:3000:3000"]
    logging: *logging

volumes:
  node1:
  node2:
  node3:
  redis:
  prometheus:
  grafana:
