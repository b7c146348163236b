#!/usr/bin/env bash
# Installs the server and the client from the URL of this repository, at its last commit, and follows the tutorial with them.
#
#   git.sh FOLDER      outside the checkout; FOLDER/bin keeps the programs
set -euo pipefail
# Cargo would take the build of another checkout in that folder for this commit's.
unset CARGO_TARGET_DIR
folder=$(realpath --canonicalize-missing "${1:?usage: git.sh FOLDER}")
checkout=$(cd "$(dirname "$0")/../../.." && pwd)
commit=$(git -C "$checkout" rev-parse HEAD)

python3 -m venv "$folder"
"$folder/bin/pip" install --quiet --force-reinstall "git+file://$checkout@$commit#subdirectory=protocol/python"
cargo install --locked --root "$folder" --git "file://$checkout" --rev "$commit" trine
cd "$folder"
PATH=$folder/bin:$PATH python3 "$checkout/tests/rules/docs/follow.py" --port-offset 1300 "$checkout/docs/start/tutorial.md"
