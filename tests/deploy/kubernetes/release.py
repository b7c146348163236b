"""What `scenarios.py` does with one installation of the Helm chart: change its values, wait for its nodes, destroy volumes, and run load.

Each `Release` is named trine, and has a namespace of its own, in which all `kubectl` commands then work.
"""

import json
import os
import shutil
import signal
import socket
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path

from control_plane import (
    CHART,
    WAIT_SECONDS_MAX,
    Failed,
    Object,
    apply,
    enter_namespace,
    generated_secret,
    get,
    helm,
    kubectl,
    manifest,
    run,
)
from machine import Machine

NODES = "--selector=app.kubernetes.io/component=node"


def pods() -> list[Object]:
    return list(get(f"pods {NODES}")["items"])


def uids() -> set[str]:
    return {pod["metadata"]["uid"] for pod in pods()}


def listens(pod: Object) -> bool:
    with suppress(KeyError, OSError), socket.create_connection((pod["status"]["podIP"], 9100), timeout=1):
        return True
    return False


def is_ready(pod: Object) -> bool:
    return "deletionTimestamp" not in pod["metadata"] and any(each["ready"] for each in pod["status"].get("containerStatuses", []))


def trine(line: str, pod: int = 0) -> str:
    return kubectl(f"exec trine-{pod} -- trine {line}")


def nodes() -> dict[str, Object]:
    """The status of each node, also while one is not ready, as during a change of leaders."""
    status = run("kubectl", "exec", "trine-0", "--", "trine", "status", "--json", codes=(0, 5))
    if '"nodes"' not in status:
        raise Failed(f"pod 0 gives no status: {status}")
    return {node["node"]: node for node in json.loads(status)["nodes"]}


def votes(node: Object) -> set[int]:
    """The groups in which a node of `nodes` votes, by its own account."""
    return {group["group"] for group in node.get("groups", []) if group["role"] in ("leader", "follower")}


def groups() -> list[Object]:
    return list(json.loads(trine("status --json"))["nodes"][0]["groups"])


def committed() -> int:
    return sum(group["commit_index"] for group in groups())


def curl(*arguments: str) -> str:
    return run("curl", "--silent", "--show-error", "--noproxy", "*", "--max-time", "10", *arguments)


class Release:
    def __init__(self, machine: Machine, namespace: str, loadgen: Path) -> None:
        enter_namespace(namespace)
        self.machine = machine
        self.loadgen = loadgen
        self.host = f"trine.{namespace}.svc.cluster.local"
        self.values: Object = {}

    def set(self, chart: Path = CHART, **values: object) -> str:
        """Returns what Helm prints, which ends with the chart's notes."""
        self.values |= values
        return helm("upgrade --install --reset-values trine", self.values, chart)

    def run_pod(self, name: str, image: str, arguments: list[str], env: list[Object]) -> tuple[int, str]:
        """Runs an application beside the nodes. Returns its exit code and its log."""
        nodes_pod = get("statefulset trine")["spec"]["template"]["spec"]
        container = {
            "name": name,
            "image": image,
            "args": arguments,
            "env": env,
            "securityContext": nodes_pod["containers"][0]["securityContext"],
        }
        spec = {
            "containers": [container],
            "securityContext": nodes_pod["securityContext"],
            "restartPolicy": "Never",
            "enableServiceLinks": False,
        }
        apply(manifest("v1", "Pod", name, spec=spec))
        self.machine.wait(f"{name} has ended", lambda: get(f"pod {name}")["status"]["phase"] in ("Succeeded", "Failed"))
        return get(f"pod {name}")["status"]["containerStatuses"][0]["state"]["terminated"]["exitCode"], kubectl(f"logs {name}")

    def wait_for_nodes(self, count: int, running_min: int = 0) -> None:
        """Waits until just these pods exist, are up to date and ready, and are the cluster's voters.

        running_min: The test fails if fewer nodes than this listen at any time meanwhile.
        """

        def has_settled() -> bool:
            self.keep_logs()
            wanted, found = get("statefulset trine"), pods()
            running = [pod["metadata"]["name"] for pod in found if listens(pod)]
            # The list may be older than a pod's address, so a second poll confirms.
            assert len(running) >= running_min or sum(map(listens, pods())) >= running_min, f"only {running} run"
            if wanted["status"].get("observedGeneration") != wanted["metadata"]["generation"] or not all(map(is_ready, found)):
                return False
            if [pod["metadata"]["labels"]["controller-revision-hash"] for pod in found] != [wanted["status"]["updateRevision"]] * count:
                return False
            parts = [(node["node"], node["part"], node.get("ready")) for node in json.loads(trine("status --json"))["nodes"]]
            return sorted(parts) == [(f"node{ordinal}", "voter", True) for ordinal in range(count)]

        self.machine.wait(f"{count} nodes are ready", has_settled)

    def wait_for_balance(self) -> None:
        """Waits until the nodes have equal shares of the replicas, and no move is left."""

        def is_balanced() -> bool:
            plan = json.loads(trine("cluster plan --json"))
            shares = [len(votes(node)) for node in nodes().values()]
            return not plan["moving"] and not plan["planned"] and max(shares) - min(shares) <= 1 and sum(shares) == 3 * len(plan["groups"])

        self.machine.wait("the replicas are balanced", is_balanced)

    def wait_for_no_pod(self) -> None:
        self.machine.wait("all pods have ended", lambda: not pods())

    def keep_logs(self) -> None:
        """Makes a hard link to each pod's log, which the kubelet deletes with its pod."""
        kept = self.machine.folder / "pods"
        kept.mkdir(exist_ok=True)
        with suppress(FileNotFoundError):
            for log in self.machine.folder.glob("log/pods/*/*/*.log"):
                with suppress(FileExistsError):
                    (kept / f"{log.parents[1].name}-{log.name}").hardlink_to(log)

    def volume(self, claim: str) -> Path:
        return self.machine.folder / "volumes" / str(get(f"pvc {claim}")["spec"]["volumeName"])

    def lose_volumes(self, *ordinals: int) -> None:
        """Replaces their claims, and leaves their pods a second to end."""
        claims = [f"data-trine-{ordinal}" for ordinal in ordinals]
        folders = [self.volume(claim) for claim in claims]
        kubectl(f"delete pvc --wait=false {' '.join(claims)}")
        kubectl("delete pod --grace-period=1 " + " ".join(f"trine-{ordinal}" for ordinal in ordinals))
        for folder in folders:
            shutil.rmtree(folder / "data")

    def log_of_job(self, name: str) -> str:
        """Waits for the Job, which must succeed at its first attempt."""
        self.machine.wait(f"{name} has ended", lambda: get(f"job {name}")["status"].keys() & {"succeeded", "failed"})
        log = kubectl(f"logs job/{name}")
        assert "failed" not in get(f"job {name}")["status"], log
        return log

    def log_of_failed_job(self, name: str) -> str:
        self.machine.wait(f"{name} has ended", lambda: get(f"job {name}")["status"].keys() & {"succeeded", "failed"})
        log = kubectl(f"logs job/{name}")
        assert "failed" in get(f"job {name}")["status"], log
        return log

    def roll_back_in_vain(self, job: str, refusal: str) -> None:
        """Goes back to the revision with this Job, which must refuse, and then starts the nodes again."""
        run("helm", "rollback", "trine")
        log = self.log_of_failed_job(job)
        assert refusal in log, log
        self.wait_for_no_pod()
        self.set()
        self.wait_for_nodes(self.values.get("replicas", 3))

    def uninstall(self) -> None:
        run("helm", "uninstall", "trine")
        self.wait_for_no_pod()

    @contextmanager
    def load(self, *flags: str, may_fail: bool = True, has_secret: bool = True) -> Iterator[None]:
        """Runs `mixed --verify` through the Service for clients. Without `may_fail`, every operation has to succeed."""
        arguments = f"mixed --verify --json --quiet --duration=120m --rate=20 --clients=6 --names=16 --endpoints={self.host}:4101"
        before = committed()
        env = os.environ | ({"TRINE_CREDENTIALS": generated_secret()} if has_secret else {})
        with subprocess.Popen([self.loadgen, *arguments.split(), *flags], stdout=subprocess.PIPE, text=True, env=env) as process:
            try:
                self.machine.wait("the load has begun", lambda: committed() > before + 50 or process.poll() is not None)
                yield
                assert process.poll() is None, "the load has ended early"
                process.send_signal(signal.SIGINT)
                report = json.loads(process.communicate(timeout=WAIT_SECONDS_MAX)[0])
            finally:
                process.kill()
        (self.machine.folder / f"load-{self.host}.json").write_text(json.dumps(report))
        totals = {key: sum(each[key] for each in report["operations"].values()) for key in ["count", "failed", "unknown"]}
        print(f"  load: {totals} {report['checks']} {report['notes']}", flush=True)
        assert totals["count"] and report["checks"] and not any(report["checks"].values()) and not report["incomplete"], report
        assert may_fail or totals["failed"] == totals["unknown"] == 0, report
