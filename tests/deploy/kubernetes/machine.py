"""A Kubernetes cluster of one machine: kubelet, containerd, controllers, scheduler, kube-proxy and CoreDNS.

All of it runs in new namespaces for the network, mounts, processes and control groups. So it reaches no other host, and it ends
with its first process. Images are made of local files. Needs root.
"""

import hashlib
import json
import os
import re
import shutil
import subprocess
import tarfile
import tempfile
from pathlib import Path

from control_plane import ControlPlane, apply, kubectl, manifest, run

ADDRESS = "10.200.0.1"
SOCKET = "/run/containerd-of-test.sock"
CGROUPS = Path("/sys/fs/cgroup")
# The kubelet would set these for the whole host. It gets files in their place.
KERNEL_SETTINGS = (
    "vm/overcommit_memory vm/panic_on_oom kernel/panic kernel/panic_on_oops kernel/keys/root_maxkeys kernel/keys/root_maxbytes"
)


def hierarchies() -> list[tuple[str, Path, str]]:
    """The controllers (none in version 2), the mount point and this process's group, for each hierarchy of control groups."""
    lines = Path("/proc/self/cgroup").read_text().splitlines()
    found = []
    for line in lines:
        _, controllers, own_group = line.split(":", 2)
        if controllers or len(lines) == 1:  # Version 2 counts only on a machine without version 1.
            found.append((controllers, CGROUPS / controllers.removeprefix("name="), own_group.removeprefix("/")))
    return found


def run_apart(command: list[str]) -> int:
    """Runs a command in new namespaces. Its control groups lie below the caller's, whose limits therefore hold."""
    groups = [mount / own / f"trine-{os.getpid()}" for _, mount, own in hierarchies()]
    for group in groups:
        group.mkdir()
        for file in [*group.glob("cpuset.cpus"), *group.glob("cpuset.mems")]:
            file.write_text((group.parent / file.name).read_text())
        for file in group.glob("cpu.shares"):
            # A group counts as one process by default, and this one has a dozen.
            file.write_text("4096")
        # Writing 0 moves this process into the group, and the command inherits that.
        (group / "cgroup.procs").write_text("0")
    try:
        return subprocess.call(["unshare", "--net", "--pid", "--cgroup", "--mount-proc", "--kill-child", "tini", "--", *command])
    finally:
        for group in groups:
            (group.parent / "cgroup.procs").write_text("0")
            for folder, _, _ in os.walk(group, topdown=False):
                os.rmdir(folder)


class Machine(ControlPlane):
    """For a process that `run_apart` has started."""

    def boot(self) -> None:
        self.mount()
        for line in ["link set lo up", "link add pods up type bridge", f"address add {ADDRESS}/16 dev pods", "route add default dev pods"]:
            run("ip", *line.split())
        # A bridge would otherwise take the hardware address of one of its pods.
        run("ip", "link", "set", "pods", "address", "02:00:00:00:00:01")
        self.start_containerd()
        self.start_api_server(ADDRESS)
        kubeconfig = f"--kubeconfig={self.kubeconfig}"
        self.start("kube-controller-manager", kubeconfig, "--leader-elect=false", f"--root-ca-file={self.certificate}")
        self.start("kube-scheduler", kubeconfig, "--leader-elect=false")
        self.import_image("pause:test", Path("/bin/sleep"), "sleep", "infinity")
        self.start_kubelet()
        self.wait("the machine is ready", lambda: kubectl("wait node/machine --for=condition=Ready --timeout=5s"))
        self.start("kube-proxy", kubeconfig, "--hostname-override=machine", "--conntrack-max-per-core=0", "--oom-score-adj=0")
        # As in a cluster of kubeadm, a name may lead to a pod's old address for 30 s.
        (self.folder / "Corefile").write_text(
            f". {{\nkubernetes cluster.local {{\nkubeconfig {self.kubeconfig} test\nttl 30\n}}\ncache 30\n}}\n"
        )
        self.start("coredns")
        self.wait("names resolve", lambda: run("getent", "hosts", "kubernetes.default.svc.cluster.local"))
        # No volume is used twice, and all scenarios together claim fewer than 60.
        self.add_volumes(70)

    def mount(self) -> None:
        """Gives the programs their usual paths without touching those of the host."""
        self.cover("/etc/resolv.conf", f"nameserver {ADDRESS}\n")
        for name in KERNEL_SETTINGS.split():
            self.cover(f"/proc/sys/{name}", "0")
        run("umount", "--recursive", CGROUPS)
        for path in [CGROUPS, Path("/run")]:
            run("mount", "-t", "tmpfs", "none", path)
        for names, mount, _ in hierarchies():
            options = ["cgroup", "-o", names.replace("name=", "none,name=")] if names else ["cgroup2"]
            run("mount", "--mkdir", "-t", *options, "none", mount)
            if "cpu" in names.split(","):
                # All pods together would count as one thread of helm or kubectl, and lose their leases while those run.
                (mount / "k8s.io").mkdir()
                (mount / "k8s.io/cpu.shares").write_text("16384")
        for name in ["lib", "log"]:
            (self.folder / name).mkdir()
            run("mount", "--bind", self.folder / name, f"/var/{name}")

    def cover(self, path: str, text: str) -> None:
        """Mounts a file with this text over a path, which only this mount namespace sees."""
        file = self.folder / Path(path).name
        file.write_text(text)
        run("mount", "--bind", file, path)

    def start_containerd(self) -> None:
        # host-local counts upwards, so each new pod has a new address.
        addresses = {"type": "host-local", "subnet": "10.200.0.0/16"}
        bridge = {"type": "bridge", "bridge": "pods", "isDefaultGateway": True, "hairpinMode": True, "ipam": addresses}
        Path("/run/networks").mkdir()
        Path("/run/networks/pods.conflist").write_text(json.dumps({"cniVersion": "1.0.0", "name": "pods", "plugins": [bridge]}))
        (self.folder / "containerd.toml").write_text(f"""
            version = 2
            disabled_plugins = ["io.containerd.internal.v1.opt"]
            [plugins."io.containerd.grpc.v1.cri"]
            sandbox_image = "pause:test"
            restrict_oom_score_adj = true
            disable_apparmor = true
            cni = {{ bin_dir = "{os.environ["CNI_PATH"]}", conf_dir = "/run/networks" }}
        """)
        self.start("containerd", "--config=containerd.toml", f"--address={SOCKET}")

    def start_kubelet(self) -> None:
        config = {
            "apiVersion": "kubelet.config.k8s.io/v1beta1",
            "kind": "KubeletConfiguration",
            "containerRuntimeEndpoint": f"unix://{SOCKET}",
            "authentication": {"anonymous": {"enabled": True}, "webhook": {"enabled": False}},
            "authorization": {"mode": "AlwaysAllow"},
            "clusterDNS": [ADDRESS],
            "clusterDomain": "cluster.local",
            "cgroupsPerQOS": False,
            "enforceNodeAllocatable": [],
            "evictionHard": {"nodefs.available": "0%"},
            "imageGCHighThresholdPercent": 100,
            "failSwapOn": False,
            "oomScoreAdj": 0,
            "syncFrequency": "10s",
            "volumePluginDir": "/run/volume-plugins",
        }
        (self.folder / "kubelet.json").write_text(json.dumps(config))
        self.start(
            "kubelet", "--config=kubelet.json", f"--kubeconfig={self.kubeconfig}", "--hostname-override=machine", f"--node-ip={ADDRESS}"
        )

    def add_volumes(self, count: int) -> None:
        """Empty folders of root's. Each serves one claim, and no later one."""
        here = {"nodeSelectorTerms": [{"matchExpressions": [{"key": "kubernetes.io/hostname", "operator": "Exists"}]}]}
        spec = {"capacity": {"storage": "20Gi"}, "accessModes": ["ReadWriteOnce"], "nodeAffinity": {"required": here}}
        folders = [self.folder / "volumes" / f"volume{number}" for number in range(count)]
        for folder in folders:
            (folder / "lost+found").mkdir(parents=True)
        apply(*(manifest("v1", "PersistentVolume", folder.name, spec={**spec, "local": {"path": str(folder)}}) for folder in folders))

    def import_image(self, tag: str, program: Path, *entrypoint: str) -> None:
        """Makes an image of one program and its libraries."""
        with tempfile.TemporaryDirectory(dir=self.folder) as name:
            folder = Path(name)
            with tarfile.open(folder / "layer.tar", "w", dereference=True) as layer:
                layer.add(program, f"bin/{entrypoint[0]}")
                for library in re.findall(r"/\S+", run("ldd", program)):
                    layer.add(library)
            with (folder / "layer.tar").open("rb") as file:
                digest = hashlib.file_digest(file, "sha256").hexdigest()
            config = {
                "os": "linux",
                "architecture": run("dpkg", "--print-architecture").strip(),
                "config": {"Entrypoint": entrypoint, "Env": ["PATH=/bin"]},
                "rootfs": {"type": "layers", "diff_ids": [f"sha256:{digest}"]},
            }
            (folder / "config.json").write_text(json.dumps(config))
            (folder / "manifest.json").write_text(json.dumps([{"Config": "config.json", "RepoTags": [tag], "Layers": ["layer.tar"]}]))
            archive = shutil.make_archive(str(self.folder / "image"), "tar", folder)
        run("ctr", f"--address={SOCKET}", "--namespace=k8s.io", "images", "import", archive)
        os.remove(archive)
