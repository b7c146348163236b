"""Runs the Helm chart under a real kubelet. Start it with `.ci/run kubernetes`. A failed run keeps its logs."""

import argparse
import os
import re
import shutil
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import yaml
from certificates import issue
from control_plane import CHART, get, kubectl, of_kind, render, run
from machine import Machine, run_apart
from release import NODES, Release, curl, is_ready, listens, pods, trine, uids

# Longer than a node takes to drain, and than a name leads to an old address.
HOLD_SECONDS = 40
CLUSTER_ID = r"cluster ([0-9a-f]{16})"
ACCESS = """
mode = "enforce"
identity.backup.may = ["cluster:backup"]
identity.load.may = ["queue:send,take,look,manage *", "lock:hold,look *", "cache:read,write *"]
"""


@contextmanager
def step(name: str) -> Iterator[None]:
    began = time.monotonic()
    print(f"  {time.strftime('%T')} {name}: ", end="", flush=True)
    yield
    print(f"{time.monotonic() - began:.0f} s", flush=True)


def for_a_while() -> Iterator[None]:
    """For what must not happen, which is no event that a test could wait for."""
    until = time.monotonic() + HOLD_SECONDS
    while time.monotonic() < until:
        yield
        time.sleep(2)


def life(release: Release) -> None:
    """Upgrades, scales, moves and backs up a cluster under a verified load."""
    with step("install the last release"):
        release.set(image={"tag": "old"})
        release.wait_for_nodes(3)
    with release.load():
        with step("rolling update to this version"):
            release.set(image={})
            release.wait_for_nodes(3, running_min=2)
        scale(release, 5, 3)
        trine("cluster upgrade")
        # The volumes of the removed nodes are still there.
        scale(release, 5, 3)
        with step("pod 0 loses its volume"):
            release.lose_volumes(0)
            release.wait_for_nodes(3, running_min=2)
        move(release)
        update_without_pod_0(release)
        back_up(release)


def scale(release: Release, *counts: int) -> None:
    founders = uids()
    for count in counts:
        with step(f"scale to {count}"):
            kubectl(f"scale statefulset trine --replicas={count}")
            release.wait_for_nodes(count, running_min=3)
    assert founders <= uids(), "scaling has restarted a pod"


def move(release: Release) -> None:
    for name, flag, running_min in [("deleted", "", 2), ("killed", "--grace-period=1", 0)]:
        with step(f"all pods are {name}, and get new addresses"):
            before = {pod["status"]["podIP"] for pod in pods()}
            kubectl(f"delete pods {NODES} --wait=false {flag}")
            release.wait_for_nodes(3, running_min)
            assert before.isdisjoint(pod["status"]["podIP"] for pod in pods())


def update_without_pod_0(release: Release) -> None:
    with step("rolling update while pod 0 is down"):
        kubectl("cordon machine")
        kubectl("delete pod trine-0")
        release.set(settings={"cache-mb": 64})
        for _ in for_a_while():
            assert sum(map(listens, pods())) == 2, "the update has taken a second node"
        trine("queue push meanwhile served", pod=1)
        kubectl("uncordon machine")
        release.wait_for_nodes(3, running_min=2)


def back_up(release: Release, *recipients: str) -> Path:
    with step("the Job of the CronJob backs up"):
        release.set(backup={"enabled": True, "schedule": "@yearly", "recipients": recipients})
        kubectl("create job now --from=cronjob/trine-backup")
        log = release.log_of_job("now")
        [file] = [file for file in release.volume("trine-backup").iterdir() if file.name in log]
        return file


def disaster(release: Release) -> None:
    """Keeps one message through wrong settings, the loss of a majority, a recovery and a restore."""
    with step("install without values"):
        release.set()
        release.wait_for_nodes(3)
        trine("queue push kept precious")
    with step("the log filter changes without a restart"):
        before = uids()
        release.set(settings={"log": "info,chart=debug"})
        release.machine.wait("the node names its new filter", lambda: "chart=debug" in kubectl("logs trine-0"))
        assert uids() == before
    with step("a wrong setting stops one pod, and its correction brings that pod back"):
        release.set(settings={"cache-md": 64})
        release.machine.wait("the pod names the right key", lambda: "cache-mb" in kubectl("logs trine-2"))
        release.set(settings={})
        release.wait_for_nodes(3, running_min=2)
    with step("scale to 0 and back"):
        release.set(replicas=0)
        release.wait_for_no_pod()
        release.set(replicas=3)
        release.wait_for_nodes(3)
    with step("a new StatefulSet with larger claims takes the pods over"):
        before = uids()
        kubectl("delete statefulset trine --cascade=orphan")
        release.set(storage={"size": "15Gi"})
        release.wait_for_nodes(3, running_min=3)
        assert uids() == before
    key = run("age-keygen")
    file = back_up(release, run("age-keygen", "-y", feed=key).strip())
    with step("two pods lose their volumes, and wait"):
        release.lose_volumes(1, 2)
        release.machine.wait("all pods run", lambda: sum(map(listens, pods())) == 3)
        for _ in for_a_while():
            assert not any(map(is_ready, pods()[1:]))
        reason = curl(f"http://{get('pod trine-1')['status']['podIP']}:9100/readyz")
        assert "majority" in reason, reason
    with step("recover from the last volume"):
        release.uninstall()
        release.set(recover={"claim": "data-trine-0"})
        cluster_id = re.findall(CLUSTER_ID, release.log_of_job("trine-recover"))[0]
        kubectl("delete pvc data-trine-1 data-trine-2")
        release.set(recover={}, clusterId=cluster_id, settings={"join": True})
        release.wait_for_nodes(3)
        assert "precious" in trine("queue peek kept")
    with step("a rollback does not recover again"):
        release.roll_back_in_vain("trine-recover", cluster_id)
    with step("restore the encrypted backup"):
        release.uninstall()
        kubectl(f"delete pvc {NODES}")
        kubectl("create secret generic age --from-file=identity=/dev/stdin", key)
        release.set(restore={"claim": "trine-backup", "file": file.name, "identitySecret": "age"})
        logs = "".join(release.log_of_job(f"trine-restore-{ordinal}") for ordinal in range(3))
        [cluster_id] = set(re.findall(CLUSTER_ID, logs))
        release.set(restore={}, clusterId=cluster_id)
        release.wait_for_nodes(3)
    with step("a rollback does not restore again"):
        release.roll_back_in_vain("trine-restore-0", "not empty")
        assert "precious" in trine("queue pull kept")
    scale(release, 4)


def secure(release: Release) -> None:
    """A cluster with TLS, permissions and SQS keys."""
    folder = release.machine.folder
    with step("install with TLS, an access file and SQS"):
        wanted = render({"tls": {"enabled": True, "certManager": {"clients": ["load"]}}, "backup": {"enabled": True}})
        issue(of_kind("Certificate", wanted), folder)
        key = "--from-literal=access.keys=load LOAD sixteen-or-more-letters"
        run("kubectl", "create", "secret", "generic", "access", f"--from-literal=access.toml={ACCESS}", key)
        release.set(
            tls={"enabled": True, "certManager": {"enabled": False}}, access={"secret": "access", "keys": True}, sqs={"enabled": True}
        )
        release.wait_for_nodes(3)
    with step("SQS asks for a key"):
        request = [
            "--cacert",
            f"{folder}/trine-authority/ca.crt",
            "--data",
            "Action=CreateQueue&QueueName=sqs",
            f"https://{release.host}:9324/",
        ]
        assert "AccessDenied" in curl(*request)
        assert "<QueueUrl>" in curl(*request, "--aws-sigv4", "aws:amz:us-east-1:sqs", "--user", "LOAD:sixteen-or-more-letters")
    with release.load(f"--tls-dir={folder}/trine-client-load-tls"):
        scale(release, 4, 3)
        with step("pod 1 loses its volume"):
            release.lose_volumes(1)
            release.wait_for_nodes(3, running_min=2)
        back_up(release)
    with step("take a backup out of a pod"):
        copy = subprocess.check_output(["kubectl", "exec", "trine-0", "--", "trine", "backup", "-", "--compress"])
        subprocess.run(["kubectl", "exec", "-i", "trine-1", "--", "trine", "backup", "--verify", "-"], input=copy, check=True)


def trial(release: Release) -> None:
    """A single node, as somebody installs it to try Trine."""
    with step("install one node, and restart it"):
        release.set(founders=1, replicas=1)
        release.wait_for_nodes(1)
        kubectl("delete pod trine-0")
        release.wait_for_nodes(1)
    with step("uninstall, and install on the same volumes"):
        trine("queue push kept precious")
        release.uninstall()
        release.set()
        release.wait_for_nodes(1)
        assert "precious" in trine("queue pull kept")


def main() -> int:
    scenarios = {each.__name__: each for each in [life, disaster, secure, trial]}
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("old", type=Path, help="trine of the last release")
    parser.add_argument("new", type=Path, help="trine of this version")
    parser.add_argument("loadgen", type=Path, help="trine-loadgen")
    parser.add_argument("--only", choices=scenarios, action="append")
    parser.add_argument("--apart", type=Path, help=argparse.SUPPRESS)
    arguments = parser.parse_args()
    # The script starts itself again in new namespaces, where `--apart` names its folder.
    if not arguments.apart:
        folder = tempfile.mkdtemp(prefix="kubernetes-")
        print(f"logs are in {folder}", flush=True)
        code = run_apart([sys.executable, "-B", *sys.argv, "--apart", folder])
        if code == 0:
            shutil.rmtree(folder)
        return code
    assert os.getpid() == 2, "only a process in new namespaces may change the mounts"
    with Machine(arguments.apart) as machine:
        machine.boot()
        machine.import_image("trine:old", arguments.old, "trine")
        machine.import_image(f"trine:{yaml.safe_load((CHART / 'Chart.yaml').read_text())['appVersion']}", arguments.new, "trine")
        for name in arguments.only or scenarios:
            print(name, flush=True)
            release = Release(machine, name, arguments.loadgen.resolve())
            try:
                scenarios[name](release)
                with step("delete the namespace"):
                    kubectl(f"delete namespace {name} --wait=false")
                    release.wait_for_no_pod()
            finally:
                (machine.folder / f"{name}.log").write_text(kubectl("get pods,pvc,events --output=wide"))
    return 0


if __name__ == "__main__":
    sys.exit(main())
