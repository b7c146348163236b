#!/usr/bin/env bash
# Three nodes and a client, each on a host of its own: network namespaces that this script makes, with no route to anything else.
# A node without credentials exits, one without TLS warns, an impostor is refused on each port in both directions, and
# certificates and CA change under load.
#
#   tests/deploy/hosts.sh [FOLDER]     FOLDER has trine and trine-loadgen; by default target/debug
#
# It takes about 90 s and needs root, ip, curl, openssl and jq.
set -euo pipefail

cannot_run() { echo "cannot run: $1" >&2; exit 1; }
fail() { echo "failed: $*" >&2; tail -n 15 ./*.log >&2; exit 1; }

[ "$(id -u)" = 0 ] || cannot_run "it needs root"
for tool in ip curl openssl jq; do command -v "$tool" >/dev/null || cannot_run "$tool is not installed"; done
PATH=$(realpath "${1:-$(dirname "$0")/../../target/debug}"):$PATH
unset "${!TRINE_@}"
prefix=trine-$$
ip netns add "$prefix-switch" || cannot_run "no namespace can be made"
made=("$prefix-switch")
folder=$(mktemp -d)
clean() {
  for job in $(jobs -pr); do kill -KILL "$job" || true; done
  wait
  for name in "${made[@]}"; do ip netns delete "$name"; done
  rm -rf "$folder"
}
trap 'clean 2>/dev/null' EXIT
cd "$folder"

# Hosts 1 to 3 are for nodes, host 4 is the client's.
net=192.0.2
ip -n "$prefix-switch" link add name switch up type bridge
for host in 1 2 3 4; do
  ip netns add "$prefix-$host"
  made+=("$prefix-$host")
  ip -n "$prefix-switch" link add "port$host" type veth peer name wire netns "$prefix-$host"
  ip -n "$prefix-switch" link set "port$host" master switch up
  ip -n "$prefix-$host" address add "$net.$host/24" dev wire
  for link in lo wire; do ip -n "$prefix-$host" link set "$link" up; done
done
members=()
for host in 1 2 3; do members+=(--member "node$host,$net.$host:14101,$net.$host:14201,$net.$host:18000"); done
export TRINE_ENDPOINTS=$net.1:14101,$net.2:14101,$net.3:14101
require_tls=(--tls-peer demand --tls-client demand --tls-http demand)

client() { ip netns exec "$prefix-4" "$@"; }
web() { client curl --silent --show-error --noproxy '*' --max-time 10 "$@"; }
# serve HOST NAME FLAGS: the name is that of its log and its data.
serve() {
  ip netns exec "$prefix-$1" trine serve --node "node$1" "${members[@]}" --cluster-id aa --data-dir "$2" "${@:3}" 2>"$2.log" &
  last=$!
}
stop_last() { kill -KILL "$last"; wait "$last" 2>/dev/null || true; }
says() { "${@:2}" >answer.log 2>&1 || true; grep -qE -- "$1" answer.log; }
expect() { says "$@" || fail "'${*:2}' does not say '$1'"; }
soon() {
  local end=$((SECONDS + 60))
  until "$@" >attempt.log 2>&1; do
    ((SECONDS < end)) || fail "waited in vain for: $*"
    sleep 0.5
  done
}
cert() { trine cert "$@" >/dev/null; }

cert authority
cert client billing
for host in 1 2 3; do cert node "node$host" --host "$net.$host"; done
trine access token billing 2>&1 >billing.token | grep -E '^(\[|tokens)' >access.toml
echo 'may = ["queue:* *", "lock:* *", "cache:* *", "node:metrics"]' >>access.toml

echo "a node without credentials exits, and one with a secret demands it of other hosts"
serve 1 bare
soon grep -q -- --insecure bare.log
! wait "$last" || fail "a node without credentials has exited with 0"
openssl rand -hex 32 >secret
serve 1 closed --credentials-file secret
soon says 401 web --write-out '%{http_code}' "http://$net.1:18000/metrics"
expect '^trine_exposed 1' web --oauth2-bearer "$(cat secret)" "http://$net.1:18000/metrics"
expect Unauthenticated client trine queue push refused hello --endpoints "$net.1:14101"
stop_last

echo "a node without TLS warns, unless it is meant; a token needs TLS"
serve 1 open --tls-dir node1.pem --open-port client --open-port peer --open-port http
first=$last
serve 2 meant --insecure --access access.toml --open-port client --open-port peer --listen-metrics "$net.2:18001"
soon says 'without TLS: 1 from node1, 1 from node2' client trine status
expect 'node1 is exposed: anybody who reaches' client trine status
expect 'WARN.*anybody who reaches' cat open.log
expect '^trine_exposed 1' web "http://$net.1:18000/metrics"
expect '^trine_exposed 0' web "http://$net.2:18001/metrics"
! says anybody cat meant.log || fail "--insecure does not silence the warning"
expect 'came without TLS' client trine queue push refused hello --endpoints "$net.2:14101" --credentials-file billing.token
expect 'came without TLS' web --oauth2-bearer "$(cat billing.token)" "http://$net.2:18000/dequeue"
stop_last
last=$first stop_last

echo "an impostor at the address of node3 is refused on each port, in both directions"
for host in 1 2; do serve "$host" "node$host" --tls-dir "node$host.pem" --access access.toml "${require_tls[@]}"; done
soon client trine health --endpoints "$net.1:14101" --tls-dir billing.pem
cert authority --out other.pem
cert node node3 --host "$net.3" --authority other.pem --out false.pem
# It trusts the real nodes, so each refusal is theirs.
openssl x509 -in authority.pem >>false.pem
serve 3 impostor --tls-dir false.pem "${require_tls[@]}"
untrusted='node3 of cluster main is not signed by'
soon says "no connection to peer.*$untrusted" cat impostor.log
soon says "refuses this node.*$untrusted" cat impostor.log
expect "$untrusted" client trine queue push refused hello --endpoints "$net.1:14101" --tls-dir false.pem
expect "$untrusted" client trine queue push refused hello --endpoints "$net.3:14101" --tls-dir billing.pem
expect "$untrusted" web --cacert false.pem --cert false.pem "https://$net.1:18000/dequeue"
expect 'curl: \(60\)' web --cacert billing.pem --cert billing.pem "https://$net.3:18000/dequeue"
expect 'is no node' client trine queue push refused hello --endpoints "$net.1:14201" --tls-dir billing.pem
expect 'requires the certificate of a node' client trine queue push refused hello --endpoints "$net.1:14201" --tls-dir authority.pem
for port in 14101 14201; do expect 'requires TLS' client trine queue push refused hello --endpoints "$net.1:$port"; done
expect 'requires TLS' web "http://$net.1:18000/dequeue"
! says 'peer connected|connected to peer' cat impostor.log || fail "the impostor got in"
stop_last
serve 3 node3 --tls-dir node3.pem --access access.toml "${require_tls[@]}"
soon client trine status --tls-dir billing.pem

start_load() {
  user=$1
  rm -f load.log
  ip netns exec "$prefix-4" trine-loadgen mixed --verify --json --clients 6 --rate 200 --shares queue=1,lock=1,cache=2 \
    --duration "$2" --tls-dir "$user" >load.json 2>load.log &
  load=$!
  soon says ' done, ' cat load.log
}
finish_load() {
  kill -0 "$load" || fail "the load ended before the last change"
  wait "$load" || fail "the load: $(cat load.json)"
  jq -e 'all(.operations[]; .failed == 0 and .unknown == 0) and all(.checks[]; . == 0) and .notes.grants > 20' load.json >/dev/null ||
    fail "a call failed: $(cat load.json)"
  jq -c .notes load.json
}
# Gives each node a new certificate. Open connections would not notice a bad one, so new clients connect meanwhile.
renew() {
  local host key keys=() end=$((SECONDS + 30))
  for host in 1 2 3; do
    keys[host]=$(trine cert node "node$host" --host "$net.$host" --out new.pem "$@" | grep '^key ')
    mv new.pem "node$host.pem"
  done
  for host in 1 2 3; do
    key=
    until [ "$key" = "${keys[host]}" ]; do
      ((SECONDS < end)) || fail "node$host keeps its certificate"
      sleep 0.5
      key=$(client trine cert show "$net.$host:14101" --tls-dir "$user" | grep '^key ') || fail "node$host is refused"
      client trine queue push newcomers hello --endpoints "$net.$host:14101" --tls-dir "$user" >/dev/null || fail "a new client"
      web --fail --cacert "$user" --cert "$user" "https://$net.$host:18000/dequeue" >/dev/null || fail "a new client of HTTP"
    done
  done
}

echo "new certificates, then a new CA, under the load of a client that knows only the old one"
start_load billing.pem 35s
renew --days 100
cert authority --next
renew --authority next.pem
finish_load

echo "the old CA is dropped under load"
cert client billing --authority next.pem --out renewed.pem
start_load renewed.pem 20s
renew --authority next.pem --drop-previous
finish_load
expect 'billing of cluster main is not signed by' web --cacert renewed.pem --cert billing.pem "https://$net.1:18000/dequeue"
echo "passed"
