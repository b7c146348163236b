#!/usr/bin/env bash
# Installs the server and the client from the URL of this repository, at its last commit, and follows the tutorial with them.
#
#   git.sh FOLDER      outside the checkout; FOLDER/bin keeps the programs
#
# Cargo builds in CARGO_TARGET_DIR if that is set, and else in a temporary folder.
set -euo pipefail
folder=$(realpath --canonicalize-missing "${1:?usage: git.sh FOLDER}")
checkout=$(cd "$(dirname "$0")/../../.." && pwd)
commit=$(git -C "$checkout" rev-parse HEAD)

python3 -m venv "$folder"
"$folder/bin/pip" install --quiet --force-reinstall "git+file://$checkout@$commit#subdirectory=protocol/python"
cargo install --locked --root "$folder" --git "file://$checkout" --rev "$commit" trine
cd "$folder"
PATH=$folder/bin:$PATH python3 "$checkout/tests/rules/docs/follow.py" --port-offset 1300 "$checkout/docs/start/tutorial.md"
