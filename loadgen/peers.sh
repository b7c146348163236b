#!/usr/bin/env bash
# Runs the systems that `trine-loadgen compare` measures, at the addresses where it looks for them, until Ctrl-C.
#
#   loadgen/peers.sh [etcd] [nats] [nats-sync] [postgres] [rabbit] [redis] [redis-aof]      without a name: all of them
#
# Needs etcd, nats-server (2.10 or later for nats-sync), postgres, rabbitmq-server and redis-server on the PATH. Data and
# logs are in a new folder of $TMPDIR, which is removed at the end: choose the disk that Trine's --data-dir is on.
# For slow disks, run this script under the launcher in slow_disk.c.
set -eu
[ $# -gt 0 ] || set -- etcd nats nats-sync postgres rabbit redis redis-aof
folder=$(mktemp -d)
pids=()
trap 'kill "${pids[@]}" 2>/dev/null || true; wait; rm -rf "$folder"' EXIT
trap 'exit 0' INT TERM

# start NAME PORT COMMAND...: returns when the port takes connections.
start() {
  local name=$1 port=$2
  shift 2
  "$@" >"$folder/$name.log" 2>&1 &
  pids+=($!)
  until (: <"/dev/tcp/127.0.0.1/$port") 2>/dev/null; do
    kill -0 $! 2>/dev/null || { tail "$folder/$name.log" >&2; echo "peers.sh: $name has ended" >&2; exit 1; }
    sleep 0.1
  done
}

etcd_node() {
  local client=http://127.0.0.1:1237$1 peer=http://127.0.0.1:1238$1
  start "etcd$1" "1238$1" etcd --name "n$1" --data-dir "$folder/etcd$1" --log-level error \
    --listen-client-urls "$client" --advertise-client-urls "$client" --listen-peer-urls "$peer" --initial-advertise-peer-urls "$peer" \
    --initial-cluster n1=http://127.0.0.1:12381,n2=http://127.0.0.1:12382,n3=http://127.0.0.1:12383
}

# nats_node NUMBER CLUSTER SETTINGS: the ports are 142 and 162, followed by the cluster's digit and the node's.
nats_node() {
  local name=nats$2$1
  cat >"$folder/$name.conf" <<END
server_name: $name
listen: 127.0.0.1:142$2$1
jetstream { store_dir: "$folder/$name"$3 }
cluster { name: c$2, listen: 127.0.0.1:162$2$1, routes: [nats://127.0.0.1:162${2}1, nats://127.0.0.1:162${2}2, nats://127.0.0.1:162${2}3] }
END
  start "$name" "142$2$1" nats-server -c "$folder/$name.conf"
}

rabbit_node() {
  local home=$folder/rabbit$1
  mkdir "$home"
  {
    echo "listeners.tcp.1 = 127.0.0.1:1567$1"
    echo "cluster_formation.peer_discovery_backend = classic_config"
    # A node opens its port only after it has met all that it knows, or has tried for minutes.
    for other in $(seq "$1"); do echo "cluster_formation.classic_config.nodes.$other = r$other@localhost"; done
  } >"$home.conf"
  # The nodes share a home, and so Erlang's cookie.
  start "rabbit$1" "1567$1" env HOME="$folder" RABBITMQ_NODENAME="r$1@localhost" RABBITMQ_DIST_PORT="2567$1" \
    RABBITMQ_CONFIG_FILE="$home.conf" RABBITMQ_MNESIA_BASE="$home" RABBITMQ_LOG_BASE="$home" RABBITMQ_PID_FILE="$home/pid" \
    RABBITMQ_ENABLED_PLUGINS_FILE="$home/plugins" rabbitmq-server
}

# Postgres refuses to run as root.
postgres_server() {
  local user=() data=$folder/postgres
  mkdir "$data"
  if [ "$(id -u)" = 0 ]; then
    chmod o+x "$folder"
    chown nobody "$data"
    user=(setpriv --reuid nobody --regid "$(id -g nobody)" --clear-groups)
  fi
  (cd "$data" && "${user[@]}" initdb --username postgres --auth trust --no-sync "$data" >/dev/null)
  start postgres 15432 "${user[@]}" postgres -D "$data" -h 127.0.0.1 -p 15432 -k "" -c shared_buffers=1GB
}

redis() {
  start "redis$1" "$1" redis-server --bind 127.0.0.1 --save "" --dir "$folder" --port "$@"
}

for peer; do
  case $peer in
    etcd) for node in 1 2 3; do etcd_node $node; done ;;
    nats) for node in 1 2 3; do nats_node $node 2 ""; done ;;
    nats-sync) for node in 1 2 3; do nats_node $node 3 ", sync_interval: always"; done ;;
    postgres) postgres_server ;;
    rabbit) for node in 1 2 3; do rabbit_node $node; done ;;
    redis) redis 16379 ;;
    redis-aof) redis 16380 --appendonly yes --appendfsync always ;;
    *) echo "peers.sh: there is no peer '$peer'; the peers are etcd, nats, nats-sync, postgres, rabbit, redis, redis-aof" >&2; exit 2 ;;
  esac
done
echo "Running: $*. Ctrl-C stops them."
wait
