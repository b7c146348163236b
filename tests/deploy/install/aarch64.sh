#!/usr/bin/env bash
# Installs the wheel for aarch64, and follows the tutorial with it under qemu-user, on glibc 2.28.
#
#   aarch64.sh FILES FOLDER      FILES has the wheels of .ci/release; FOLDER/bin/trine stays, and runs the emulated program
set -euo pipefail
folder=$(realpath --canonicalize-missing "${2:?usage: aarch64.sh FILES FOLDER}")
files=$(realpath "$1")
cd "$(dirname "$0")/../../.."

python3 -m venv "$folder"
"$folder/bin/pip" install --quiet --force-reinstall "$files"/trine-*.whl
"$folder/bin/pip" install --quiet --upgrade --no-deps --platform manylinux_2_28_aarch64 --target "$folder/server" "$files"/*_aarch64.whl

# `trine up` executes its own program. With QEMU_EXECVE, QEMU emulates that one too, so the kernel needs no binfmt handler.
# The Cortex-A72 has none of the extensions after ARMv8.0.
qemu=$(.ci/cross which qemu-execve-aarch64)
sysroot=$(.ci/cross printenv QEMU_LD_PREFIX)
cat >"$folder/bin/trine" <<EOF
#!/usr/bin/env bash
export QEMU_EXECVE=${qemu@Q} QEMU_LD_PREFIX=${sysroot@Q} QEMU_CPU=cortex-a72
exec ${qemu@Q} ${folder@Q}/server/bin/trine "\$@"
EOF
chmod +x "$folder/bin/trine"
PATH=$folder/bin:$PATH python3 tests/rules/docs/follow.py --port-offset 1400 docs/start/tutorial.md
