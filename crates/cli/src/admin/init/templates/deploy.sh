#!/bin/sh
# Copies one folder of `trine init` to a machine over SSH, and runs its script `install` there as root.
set -eu
cd "$(dirname "$0")/.."

fail() {
  echo "deploy: $*" >&2
  exit 1
}

usage() {
  echo "usage: deploy FOLDER [USER@]HOST [worker|producer], where FOLDER is one of:" >&2
  for script in */install; do echo "  ${script%/install}" >&2; done
  exit 2
}

if [ $# -lt 2 ] || [ $# -gt 3 ] || [ ! -e "$1/install" ]; then usage; fi
folder=${1%/} host=$2 role=${3:-worker}
# A machine gets only the key that it needs.
case $role in
  worker) other=producer ;;
  producer) other=worker ;;
  *) usage ;;
esac

# Only another node's host is refused, because SSH may know a machine by any name.
name=${host#*@}
if [ -e "$folder/trine.toml" ] && grep -qF "\"host\": \"$name\"" operator/cluster.json; then
  grep -qF -e "${folder##*/},$name:" -e "${folder##*/},[$name]:" "$folder/trine.toml" || fail "$name is the machine of another node"
fi

if [ -e "$folder/trine.toml" ]; then
  grep -qF "\"name\": \"${folder##*/}\"" operator/cluster.json || fail "$folder is no longer a node of this cluster"
  # Otherwise a revocation would seem to be deployed.
  cmp -s operator/access.toml "$folder/access.toml" || fail "$folder/access.toml differs from operator/access.toml: run \`trine init\` first"
fi

archive=$(mktemp operator/.deploy.XXXXXX)
trap 'rm -f "$archive"' EXIT
trap 'exit 1' HUP INT TERM
tar -c -h -f "$archive" --exclude "$other.pem*" -C "$folder" .
copy=$(ssh -- "$host" mktemp -d /var/tmp/trine.XXXXXX </dev/null)
# The login shell may print other lines, and those must not reach `rm`.
copy=$(printf '%s\n' "$copy" | grep -o '/var/tmp/trine\.[A-Za-z0-9]\{6\}$') || fail "cannot make a directory on $host"
ssh -- "$host" "mkdir $copy/folder && tar -x -o -f - -C $copy/folder || { rm -rf $copy; exit 1; }" <"$archive"

# sudo needs a terminal to ask for a password.
if [ -t 0 ]; then terminal=-t; else terminal=-n; fi
as_root="\$([ \$(id -u) = 0 ] || echo sudo)"
ssh "$terminal" -- "$host" "trap 'rm -rf $copy' EXIT; $as_root sh $copy/folder/install $role"

# Restored data must be installed only once.
if [ -e "$folder/trine.toml" ]; then rm -rf "${folder:?}/data"; fi
