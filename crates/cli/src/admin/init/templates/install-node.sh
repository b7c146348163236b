
need trine
# Variables such as TRINE_TLS_DIR would override the file.
settings=$(env -i "$(command -v trine)" config check trine.toml --json)
setting() { printf '%s\n' "$settings" | sed -n '/"key":"'"$1"'"/s/.*"values":\["\([^"]*\)".*/\1/p'; }
state=$(setting data-dir)
case $state in
  "$(pwd -P)"/* | [!/]* | '') fail "data-dir in trine.toml must be an absolute path" ;;
esac

# The file `restoring` marks an interrupted copy, on which no node starts.
has_data() { [ ! -e "$state/restoring" ] && [ -n "$(find "$state/" -mindepth 1 -maxdepth 1 ! -name lost+found 2>/dev/null)" ]; }

# differs DIRECTORY FIELD VALUE: whether the node that has its data there has recorded another value.
differs() {
  found=$(sed -n 's/^ *"'"$2"'": *"*\([^",]*\).*/\1/p' "$1/identity" 2>/dev/null) || return 1
  [ "${found:-null}" != null ] && [ "$found" != "$3" ]
}

if [ -d data ] && { [ -e data/restoring ] || [ ! -s data/identity ] || differs data cluster "$(printf %u "0x$(setting cluster-id)")"; }; then
  fail "the restore was interrupted: delete \`data\` in each node's folder, and repeat \`trine init --restore\`"
fi
# The unit prefers /var/lib/trine to `data-dir` as long as a node's data is there.
for place in "$state" /var/lib/trine; do
  if [ -e "$place/restoring" ]; then continue; fi
  if differs "$place" node "$(setting node)" || differs "$place" cluster "$(printf %u "0x$(setting cluster-id)")"; then
    fail "this machine has the data of another node or cluster. To replace it, stop trine.service and move $place away"
  fi
done
if systemctl is-active --quiet trine.service && [ ! -e "$units/trine.service" ]; then
  fail "this machine runs a node with other settings. To replace it, stop trine.service"
fi
if [ -d data ] && has_data && [ ! -s "$state/identity" ]; then
  fail "$state is not empty. To restore, stop trine.service and move that directory away"
fi

prepare trine /etc/trine
put /etc/trine trine.toml access.toml node.pem
put "$units" trine.service

if [ -d data ]; then
  if ! has_data; then
    systemctl stop trine.service 2>/dev/null || true
    install -d -m 700 "$state"
    touch "$state/restoring"
    sync "$state"
    find "$state/" -mindepth 1 -maxdepth 1 ! -name lost+found ! -name restoring -exec rm -r {} +
    cp -R data/. "$state"
    chown -R trine: "$state/"
    sync -f "$state"
    rm "$state/restoring"
  fi
  # Installed a second time, it would make the node forget what it has acknowledged since.
  rm -r data
fi

systemctl daemon-reload
if systemctl is-active --quiet trine.service; then
  # Certificates and permissions are reloaded. A restart is left to the operator, because another node may be down.
  case $changed in
    *trine.toml* | *trine.service*) echo "the new settings need a restart of trine.service: ask \`trine health --may-stop\` first" ;;
  esac
fi
systemctl enable --quiet trine.service
systemctl reset-failed trine.service 2>/dev/null || true
systemctl start trine.service || fail_with_log trine.service
