"""A real API server for tests, and the commands that talk to it. The programs come from PATH."""

import base64
import json
import os
import re
import secrets
import socket
import subprocess
import time
from collections.abc import Callable
from contextlib import ExitStack
from pathlib import Path
from typing import Any

import yaml

ROOT = Path(__file__).resolve().parents[3]
CHART = ROOT / "deploy/helm"
WAIT_SECONDS_MAX = 300
RELEASED_COMMIT = "9b44010"

Object = dict[str, Any]
# What the chart asks for when it is rendered without `lookup`.
WITHOUT_LOOKUP: Object = {"credentials": {"secret": "mine"}, "openPorts": []}


class Failed(Exception):
    """A command has ended with an error."""


def run(*command: str | Path, feed: str = "", codes: tuple[int, ...] = (0,)) -> str:
    # helm and kubectl end soon, so collecting their garbage mostly wastes time.
    env = os.environ | {"GOGC": "400"}
    done = subprocess.run(command, input=feed, env=env, capture_output=True, text=True, timeout=WAIT_SECONDS_MAX, check=False)
    if done.returncode not in codes:
        raise Failed(f"{' '.join(map(str, command))}: code {done.returncode}\n{done.stdout}{done.stderr}")
    return done.stdout


def kubectl(line: str, feed: str = "") -> str:
    return run("kubectl", *line.split(), feed=feed)


def get(line: str) -> Any:
    return json.loads(kubectl(f"get {line} --output=json"))


def manifest(version: str, kind: str, name: str, **fields: object) -> Object:
    return {"apiVersion": version, "kind": kind, "metadata": {"name": name}, **fields}


def apply(*objects: Object) -> None:
    """Takes warnings for errors, because pod security only warns of the template of a pod."""
    kubectl("apply --server-side --validate=strict --warnings-as-errors --filename=-", yaml.safe_dump_all(objects))


def helm(line: str, values: Object, chart: Path = CHART) -> str:
    return run("helm", *line.split(), chart, "--values=-", feed=json.dumps(values))


def render(values: Object, chart: Path = CHART) -> list[Object]:
    values = WITHOUT_LOOKUP | values if chart == CHART else values
    return [each for each in yaml.safe_load_all(helm("template trine", values, chart)) if each]


def unpack_released_chart(folder: Path) -> Path:
    run("git", "-C", ROOT, "archive", f"--output={folder}/released.tar", RELEASED_COMMIT, "deploy/helm", "grafana/alerts.yml")
    run("tar", "--extract", f"--file={folder}/released.tar", f"--directory={folder}")
    return folder / "deploy/helm"


def steps_of_changelog() -> list[Object]:
    """The values with which the changelog upgrades a release of 0.5.0, in order. The tests use them, so that it stays right."""
    return [yaml.safe_load(step) for step in re.findall(r"`(openPorts: [^`]+)`", (ROOT / "CHANGELOG.md").read_text())]


def generated_secret() -> str:
    return base64.b64decode(get("secret trine-credentials")["data"]["secret"]).decode()


def of_kind(kind: str, objects: list[Object]) -> list[Object]:
    return [each for each in objects if each["kind"] == kind]


def enter_namespace(name: str) -> None:
    """Makes a namespace with the strictest pod security, in which all later commands work."""
    kubectl(f"create namespace {name}")
    kubectl(f"label namespace {name} pod-security.kubernetes.io/enforce=restricted pod-security.kubernetes.io/warn=restricted")
    kubectl(f"config set-context --current --namespace={name}")


def free_ports(count: int) -> list[int]:
    with ExitStack() as stack:
        return [stack.enter_context(socket.create_server(("127.0.0.1", 0))).getsockname()[1] for _ in range(count)]


class ControlPlane(ExitStack):
    """Owns processes, whose files and logs are in one folder."""

    def __init__(self, folder: Path) -> None:
        super().__init__()
        self.folder = folder
        self.kubeconfig = folder / "kubeconfig"
        self.certificate = folder / "apiserver.crt"
        self.processes: dict[str, subprocess.Popen[bytes]] = {}
        # No command may reach a cluster of the user's.
        for name in [name for name in os.environ if name.startswith(("HELM_", "KUBE"))]:
            del os.environ[name]
        os.environ.update(KUBECONFIG=str(self.kubeconfig), KUBECACHEDIR=str(folder / "cache"))

    def start(self, program: str, *arguments: str) -> None:
        with (self.folder / f"{program}.log").open("w") as log:
            process = subprocess.Popen([program, *arguments], stdout=log, stderr=log, cwd=self.folder)
        self.processes[program] = self.enter_context(process)
        self.callback(process.kill)

    def wait(self, what: str, holds: Callable[[], object]) -> None:
        """Polls a condition. A command that fails in it counts as "not yet"."""
        deadline = time.monotonic() + WAIT_SECONDS_MAX
        failure = None
        while time.monotonic() < deadline:
            for program, process in self.processes.items():
                assert process.poll() is None, f"{program} has ended:\n{(self.folder / f'{program}.log').read_text()[-2000:]}"
            try:
                if holds():
                    return
            except Failed as error:
                failure = error
            time.sleep(1)
        raise TimeoutError(what) from failure

    def start_api_server(self, address: str) -> None:
        client, peer, port = free_ports(3)
        etcd, token = f"http://127.0.0.1:{client}", secrets.token_hex()
        self.start("etcd", f"--listen-client-urls={etcd}", f"--advertise-client-urls={etcd}", f"--listen-peer-urls=http://127.0.0.1:{peer}")
        (self.folder / "tokens").write_text(f"{token},admin,admin,system:masters\n")
        run("openssl", "genrsa", "-out", self.folder / "accounts.key", "2048")
        self.start(
            "kube-apiserver",
            f"--etcd-servers={etcd}",
            f"--bind-address={address}",
            f"--advertise-address={address}",
            f"--secure-port={port}",
            # A Service cannot lead to loopback.
            f"--endpoint-reconciler-type={'none' if address == '127.0.0.1' else 'lease'}",
            "--cert-dir=.",
            "--token-auth-file=tokens",
            "--authorization-mode=RBAC",
            "--service-cluster-ip-range=10.96.0.0/24",
            "--service-account-issuer=https://kubernetes.default.svc",
            "--service-account-key-file=accounts.key",
            "--service-account-signing-key-file=accounts.key",
            "--kubelet-preferred-address-types=InternalIP",
        )
        server = {"server": f"https://{address}:{port}", "certificate-authority": str(self.certificate)}
        config = {
            "clusters": [{"name": "test", "cluster": server}],
            "users": [{"name": "admin", "user": {"token": token}}],
            "contexts": [{"name": "test", "context": {"cluster": "test", "user": "admin"}}],
            "current-context": "test",
        }
        self.kubeconfig.write_text(json.dumps(config))
        self.wait("the API server is ready", lambda: kubectl("get --raw=/readyz"))
