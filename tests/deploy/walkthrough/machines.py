"""Debian machines with their own systemd and sshd: containers of systemd-nspawn, on a bridge that leads nowhere else.

They share a read-only /usr. All else is a copy in a temporary folder. The test itself runs in new namespaces, so its mounts, links
and processes end with it.
"""

from __future__ import annotations

import os
import platform
import shutil
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable
from pathlib import Path

ROOT = Path(__file__).resolve().parents[3]
NAMES = ["db1", "db2", "db3", "db4", "app", "ops", "laptop"]
ADDRESSES = {name: f"192.0.2.{number}" for number, name in enumerate(NAMES, 1)}
MIRROR = "http://deb.debian.org/debian"
PACKAGES = "systemd-sysv,dbus,openssh-server,sudo,curl,openssl,prometheus,python3,python3-msgpack"
NSPAWN = ["systemd-nspawn", "--quiet", "--keep-unit", "--register=no", "--link-journal=no", "--resolv-conf=off", "--timezone=off"]
# Enough for a debug build on a busy machine.
PATIENCE_S = 300
FOLDER_VARIABLE = "WALKTHROUGH_FOLDER"


def call(*words: str | Path) -> None:
    subprocess.run(words, check=True, stdin=subprocess.DEVNULL)


def soon(check: Callable[[], object]) -> None:
    """Repeats a check until it neither fails an assertion nor returns False."""
    end = time.monotonic() + PATIENCE_S
    while True:
        try:
            assert check() is not False, "waited in vain"
            return
        except AssertionError:
            if time.monotonic() > end:
                raise
        time.sleep(0.5)


def bootstrap(debian: Path) -> None:
    """Installs Debian into a folder, unless an earlier run has."""
    if debian.exists():
        return
    # Programs that were built on this machine may need its version of glibc.
    release = "bookworm" if platform.libc_ver()[1] <= "2.36" else "trixie"
    with tempfile.TemporaryDirectory(dir=debian.parent) as folder:
        call("unshare", "--mount", "debootstrap", "--variant=minbase", f"--include={PACKAGES}", release, f"{folder}/debian", MIRROR)
        Path(folder, "debian").rename(debian)


def isolate(parent: Path) -> Path:
    """Runs this program again, in new namespaces and a control group below its own. Returns only there, with a temporary folder."""
    if FOLDER_VARIABLE in os.environ:
        return Path(os.environ[FOLDER_VARIABLE])
    mount = next(line.split()[1] for line in Path("/proc/mounts").read_text().splitlines() if line.split()[2] == "cgroup2")
    own = next(line[3:] for line in Path("/proc/self/cgroup").read_text().splitlines() if line.startswith("0::"))
    group = Path(mount + own, f"trine-walkthrough-{os.getpid()}")
    unshare = ["unshare", "--cgroup", "--net", "--mount", "--pid", "--mount-proc", "--kill-child"]
    with tempfile.TemporaryDirectory(dir=parent) as folder:
        command = [*in_new_group(group), *unshare, sys.executable, "-Bu", *sys.argv]
        try:
            sys.exit(subprocess.call(command, env={"PATH": os.environ["PATH"], FOLDER_VARIABLE: folder}))
        finally:
            soon(lambda: "populated 0" in (group / "cgroup.events").read_text())
            for directory, _, _ in os.walk(group, topdown=False):
                os.rmdir(directory)


def in_new_group(group: Path) -> list[str]:
    """Makes a control group. Returns the words that run a command in it."""
    group.mkdir()
    return ["sh", "-c", 'echo $$ >"$0/cgroup.procs" && exec "$@"', str(group)]


class Machine:
    def __init__(self, folder: Path, name: str) -> None:
        self.name, self.root = name, folder / name
        call("cp", "-a", folder / "image", self.root)
        call("mount", "--bind", folder / "usr", self.root / "usr")
        (self.root / "etc/hostname").write_text(f"{name}\n")
        # As on a real Debian, the machine's own name leads to loopback.
        hosts = [f"{address} {host}.example {host}\n" for host, address in {**ADDRESSES, name: "127.0.1.1"}.items()]
        (self.root / "etc/hosts").write_text("127.0.0.1 localhost\n" + "".join(hosts))
        for line in [
            f"netns add {name}",
            f"link add {name} up master switch type veth peer name wire netns {name}",
            f"-n {name} address add {ADDRESSES[name]}/24 dev wire",
            f"-n {name} link set wire up",
            f"-n {name} link set lo up",
        ]:
            call("ip", *line.split())
        command = [*NSPAWN, "--boot", "--console=passive", f"--directory={self.root}", f"--network-namespace-path=/run/netns/{name}"]
        self.group = Path("/sys/fs/cgroup", name)
        self.container = subprocess.Popen([*in_new_group(self.group), *command], stdin=subprocess.DEVNULL)
        self.systemd = ""
        soon(self.has_booted)

    def has_booted(self) -> bool:
        if self.container.poll() is not None:
            raise RuntimeError(f"{self.name} does not boot")
        processes = self.group / "payload/init.scope/cgroup.procs"
        self.systemd = min(processes.read_text().split() if processes.exists() else [], key=int, default="")
        return bool(self.systemd and self.run("systemctl is-active ssh"))

    def start(self, script: str) -> subprocess.Popen[str]:
        """Starts a script in the home directory: as an ordinary user on the laptop, and elsewhere as root."""
        enter = ["nsenter", "--target", self.systemd, "--mount", "--net", "--pid", "--uts", "--ipc", "--root", "--wd"]
        user = "admin" if self.name == "laptop" else "root"
        login = ["/usr/bin/setpriv", "--reuid", user, "--regid", user, "--init-groups", "--reset-env"]
        command = [*enter, *login, "/bin/bash", "-e", "-o", "pipefail", "-c", f"cd\n{script}"]
        return subprocess.Popen(command, stdin=subprocess.DEVNULL, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, errors="replace")

    def run(self, script: str, fails_with: str | None = None) -> str:
        """Returns what a script prints. It has to succeed, or else to fail with these words."""
        process = self.start(script)
        printed = process.communicate(timeout=PATIENCE_S)[0].strip()
        is_expected = process.returncode == 0 if fails_with is None else process.returncode != 0 and fails_with in printed
        assert is_expected, f"on {self.name}, `{script}` ended with {process.returncode}:\n{printed}"
        return printed


def boot(folder: Path, debian: Path, programs: Path) -> dict[str, Machine]:
    """Starts all machines, with the files of Trine's Debian package. The user `admin` has SSH and sudo on each."""
    call("mount", "-t", "tmpfs", "none", "/run")
    call("mount", "-t", "sysfs", "none", "/sys")
    call("mount", "-t", "cgroup2", "none", "/sys/fs/cgroup")
    call("ip", "link", "add", "switch", "up", "type", "bridge")
    image, added, usr = folder / "image", folder / "added", folder / "usr"
    call("install", "-D", "-t", added / "bin", programs / "trine", programs / "trine-loadgen")
    call("install", "-Dm644", "-t", added / "lib/systemd/system", ROOT / "deploy/debian/trine.service")
    shutil.copytree(ROOT / "protocol/python/src/trine", added / "lib/python3/dist-packages/trine")
    call("mkdir", "-p", usr, image / "usr", image / "dev")
    call("mount", "-t", "overlay", "-o", f"lowerdir={added}:{debian}/usr", "none", usr)
    call("cp", "-a", *(path for path in debian.iterdir() if path.name not in ("usr", "dev")), image)
    call("rm", "-r", image / "var/cache/apt", image / "var/lib/apt")
    call("install", "-Dm600", "-t", image / "etc/trine", ROOT / "deploy/debian/trine.env")
    call("mount", "--bind", usr, image / "usr")
    for script in [(ROOT / "deploy/debian/postinst").read_text(), PREPARE]:
        call(*NSPAWN, "--private-network", "--pipe", f"--directory={image}", "sh", "-ec", script, "sh", "configure")
    call("umount", image / "usr")
    return {name: Machine(folder, name) for name in NAMES}


PREPARE = """
useradd --create-home --shell /bin/bash admin
echo 'admin ALL=(ALL) NOPASSWD: ALL' >/etc/sudoers.d/admin
runuser admin -c 'cd && mkdir .ssh && ssh-keygen -q -t ed25519 -N "" -f .ssh/id_ed25519 && cp .ssh/id_ed25519.pub .ssh/authorized_keys'
echo "* $(cat /etc/ssh/ssh_host_ed25519_key.pub)" >/etc/ssh/ssh_known_hosts
rm /etc/systemd/system/multi-user.target.wants/prometheus.service /etc/systemd/system/timers.target.wants/*
: >/etc/resolv.conf
: >/etc/machine-id
"""
