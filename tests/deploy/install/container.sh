#!/usr/bin/env bash
# Runs first_job.py in a container that has only Python and the wheels: no shell, no compiler and no network.
#
#   container.sh FOLDER      with the wheels of .ci/release
#
# Needs Docker and micromamba, on x86-64, and pulls no image. The container has the oldest glibc of conda-forge that the
# tag of the server's wheel allows.
set -euo pipefail
files=${1:?usage: container.sh FOLDER}
server=$(ls "$files"/trine_server-*_x86_64.whl)
needed=$(grep -oP 'manylinux_2_\K[0-9]+' <<<"$server")
for minor in 28 34 39; do
  if ((minor >= needed)); then break; fi
done

root=$(mktemp -d)
image=
trap 'rm -rf "$root"; [ -z "$image" ] || docker image rm --force "$image" >/dev/null' EXIT
python=$root/usr/local
micromamba create -qy --no-pyc -p "$python" -c conda-forge python=3.12 pip "sysroot_linux-64=2.$minor"
chmod 755 "$root"
mkdir "$root"/{lib64,wheels}
mkdir -m 1777 "$root/tmp"
cp -a "$python"/x86_64-conda-linux-gnu/sysroot/lib64/*.so* "$python/lib/libgcc_s.so.1" "$root/lib64"
rm -r "$python"/{x86_64-conda*,include,share/man}
cp "$files"/*.whl "$root/wheels"
"$python/bin/python" -m pip download --quiet --only-binary :all: --platform manylinux_2_28_x86_64 --platform manylinux2014_x86_64 \
  --dest "$root/wheels" "$files"/trine-*.whl
cp "$(dirname "$0")/first_job.py" "$root"

image=$(tar --create --directory "$root" --mode a+rX . | docker import -)
docker run --rm --network none --user 1000:1000 --workdir /tmp "$image" /usr/local/bin/python -u /first_job.py
