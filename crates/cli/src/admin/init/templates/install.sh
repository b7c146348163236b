#!/bin/sh
# Installs this folder on the machine that runs the script. It needs root and systemd, and can be repeated.
set -eu
cd "$(dirname "$0")"

# Where systemd looks for the programs of a unit.
PATH=/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin
units=/etc/systemd/system
# The digests of all files that such scripts have installed here.
journal=/var/lib/trine-install/digests
changed=

fail() {
  echo "install: $*" >&2
  exit 1
}

need() { command -v "$1" >/dev/null || fail "install the program $1 on this machine first, in /usr/bin or /usr/local/bin"; }

fail_with_log() {
  journalctl --unit "$1" --lines 20 --output cat --no-pager >&2 || true
  fail "$1 has failed"
}

# restart UNIT: also starts it at each boot. A program with a wrong setting ends only after systemd has reported its start.
restart() {
  systemctl enable --quiet "$1"
  systemctl restart "$1" || fail_with_log "$1"
  sleep 3
  systemctl is-active --quiet "$1" || fail_with_log "$1"
}

# prepare USER DIRECTORY: creates a user, and a directory that only its group can read.
prepare() {
  id "$1" >/dev/null 2>&1 || useradd --system --user-group --no-create-home --shell /usr/sbin/nologin "$1"
  group=$(id -gn "$1")
  install -d -m 750 -g "$group" "$2"
}

# is_default PATH: whether `trine init` has written the file of that name like this, in any of its runs.
is_default() {
  digest=$(printf %s "$(sed 's/[[:space:]]*$//' "$1")" | sha256sum | cut -d ' ' -f 1)
  grep -qsxF "${1##*/} sha256:$digest" defaults
}

# put DIRECTORY FILE...: replaces each file atomically, unless an edit of one of them would be lost.
put() {
  directory=$1
  shift
  for file; do
    target=$directory/$file
    if [ -e "$target" ] && ! cmp -s "$file" "$target" && ! grep -qsxF "$(sha256sum "$target")" "$journal"; then
      fail "$target was edited on this machine: copy the edit to the folder of \`trine init\`, and delete the file here"
    fi
    if [ -e "$target" ] && is_default "$file" && ! is_default "$target"; then
      fail "$target has edits, and the folder of \`trine init\` has only the defaults: if it is that of another node or cluster, or you want the defaults, delete it here. Otherwise copy it to that folder"
    fi
  done
  if [ "$directory" = "$units" ]; then mode=644; else mode=640; fi
  for file; do
    target=$directory/$file
    entry="$(sha256sum "$file" | cut -d ' ' -f 1)  $target"
    grep -qsxF "$entry" "$journal" || echo "$entry" >>"$journal"
    if cmp -s "$file" "$target"; then continue; fi
    install -m "$mode" -g "$group" "$file" "$target.tmp"
    sync "$target.tmp"
    mv "$target.tmp" "$target"
    changed="$changed $file"
    echo "installed $target"
  done
}

[ "$(id -u)" = 0 ] || fail "run this as root"
need systemctl
for file in *.new; do
  [ ! -e "$file" ] || fail "merge $file into ${file%.new} first, and delete it"
done
install -d -m 700 "$(dirname "$journal")"
