#!/usr/bin/env bash
# Installs the client libraries that run.py compares with into target/peers. Without an argument: all of them.
#
#   peers.sh [debian] [python]
#
# `debian` unpacks Debian's node-redis and redigo. `python` needs the tools that .ci/python installs.
set -euo pipefail
cd "$(dirname "$0")/../.."
peers=$PWD/target/peers
mkdir -p "$peers"

debian() (
  unpacked=$(mktemp -d)
  trap 'rm -rf "$unpacked"' EXIT
  cd "$unpacked"
  apt-get download -qq node-redis node-generic-pool node-yallist golang-github-gomodule-redigo-dev
  for package in *.deb; do dpkg-deb --extract "$package" .; done
  rm -rf "$peers"/{node,redigo}
  mv usr/share/nodejs "$peers/node"
  mv usr/share/gocode/src/github.com/gomodule/redigo "$peers/redigo"
  # Only the tests of redigo need what its module requires.
  echo 'module github.com/gomodule/redigo' >"$peers/redigo/go.mod"
)

# The other dependencies are among the tools. BullMQ would replace their redis-py with an older one.
python() { target/python/bin/pip install --quiet --no-deps --upgrade --target "$peers/python" bullmq semver croniter channels_redis dramatiq; }

[ $# -gt 0 ] || set -- debian python
for kind; do
  case $kind in
    debian | python) "$kind" ;;
    *) echo "peers.sh: there is no kind '$kind'; the kinds are debian and python" >&2; exit 2 ;;
  esac
done
