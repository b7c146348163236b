"""Runs the Helm chart under a real kubelet. Start it with `.ci/run kubernetes`. A failed run keeps its logs."""

import argparse
import json
import os
import re
import shutil
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator
from contextlib import contextmanager
from itertools import combinations
from pathlib import Path

import yaml
from certificates import issue
from control_plane import (
    CHART,
    Failed,
    Object,
    generated_secret,
    get,
    kubectl,
    of_kind,
    render,
    run,
    steps_of_changelog,
    unpack_released_chart,
)
from machine import Machine, run_apart
from release import NODES, Release, curl, is_ready, listens, nodes, pods, trine, uids, votes

# Longer than a node takes to drain, and than a name leads to an old address.
HOLD_SECONDS = 40
IMAGE = f"trine:{yaml.safe_load((CHART / 'Chart.yaml').read_text())['appVersion']}"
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


def check_who_gets_in(release: Release, notes: str) -> None:
    """Pods without the secret and with a wrong one are refused. One with the variables from the chart's notes is served."""
    [snippet] = re.findall(r"(?m)^  env:\n(?:    .*\n)+", notes)
    env: list[Object] = yaml.safe_load(snippet)["env"]
    endpoints = [each for each in env if each["name"] == "TRINE_ENDPOINTS"]
    url, body = f"http://{release.host}:9000/v1/queue/send", '{"queue":"guests","body":{"text":"hello"}}'
    for name, variables in [
        ("stranger", endpoints),
        ("guesser", [*endpoints, {"name": "TRINE_CREDENTIALS", "value": "guess"}]),
        ("app", env),
    ]:
        code, log = release.run_pod(f"{name}-native", IMAGE, ["queue", "push", "guests", "hello"], variables)
        assert code == 0 if name == "app" else code != 0 and "Unauthenticated" in log, (name, code, log)
        header = [] if name == "stranger" else ["--header", "Authorization: Bearer $(TRINE_CREDENTIALS)"]
        _, log = release.run_pod(
            f"{name}-http", "curl:test", ["--silent", "--write-out", "%{http_code}", *header, "--data", body, url], variables
        )
        assert log.strip().endswith("200" if name == "app" else "401"), (name, log)
    assert trine("queue peek guests").count("hello") == 2


def closed(release: Release) -> None:
    """A default installation admits only those who have its secret, and keeps that secret when it turns to TLS."""
    with step("install without values"):
        notes = release.set()
        release.wait_for_nodes(3)
        assert "No port is open" in notes and "CAN LOSE THE CLUSTER" in notes, notes
    with step("only a pod with the secret gets in"):
        check_who_gets_in(release, notes)
    with step("the commands in the notes work"):
        [forward] = re.findall(r"`(kubectl .* port-forward .*)`", notes)
        with subprocess.Popen(forward.split(), stdout=subprocess.PIPE, text=True) as tunnel:
            try:
                assert tunnel.stdout and any("9000" in line for line in tunnel.stdout)
                run("bash", "-ec", "\n".join(re.findall(r"(?m)^  ((?:export|trine|curl) .*)", notes)))
            finally:
                tunnel.kill()
        messages = trine("queue peek hello")
        assert "world" in messages and "again" in messages, messages
    with step("an upgrade says that the pods share a machine, and restarts none"):
        before = uids()
        assert "WARNING: 3 pods share 1 machine" in release.set()
        release.wait_for_nodes(3, running_min=3)
        assert uids() == before
    folder, tls = release.machine.folder, {"enabled": True, "certManager": {"enabled": False}}
    issue(of_kind("Certificate", render({"tls": {"enabled": True, "certManager": {"clients": ["load"]}}})), folder)
    with step("accept TLS"):
        release.set(tls=tls | dict.fromkeys(["peer", "client", "http"], "accept"))
        release.wait_for_nodes(3, running_min=2)
    with step("demand TLS, and admit a certificate without the secret"):
        release.set(tls=tls, credentials={"secret": "trine-credentials"})
        release.wait_for_nodes(3, running_min=2)
        assert "world" in run(
            "trine", "queue", "peek", "hello", f"--endpoints={release.host}:4101", f"--tls-dir={folder}/trine-client-load-tls"
        )


def upgrade(release: Release) -> None:
    """Follows the changelog from the open cluster of the last release's chart to one that demands its secret."""
    opened, shut = steps_of_changelog()
    with step("install the chart of the last release"):
        release.set(unpack_released_chart(release.machine.folder), image={"tag": "old"})
        release.wait_for_nodes(3)
        trine("queue push kept precious")
    with release.load(has_secret=False):
        with step("an upgrade without the step is refused"):
            before = uids()
            try:
                answer = release.set(image={})
            except Failed as refusal:
                answer = str(refusal)
            assert "upgrade with `openPorts: [client, peer, http]`" in answer and uids() == before, answer
        with step("upgrade with open ports, under a load without the secret"):
            assert "OPEN PORTS: client, http, peer." in release.set(**opened)
            release.wait_for_nodes(3, running_min=2)
    secret = generated_secret()
    with release.load():
        with step("close the ports, under a load with the secret"):
            notes = release.set(**shut)
            release.wait_for_nodes(3, running_min=2)
        trine("cluster upgrade")
    with step("only a pod with the secret gets in"):
        check_who_gets_in(release, notes)
    with step("a rollback opens the ports again"):
        run("helm", "rollback", "trine")
        release.wait_for_nodes(3, running_min=2)
        assert "precious" in run("trine", "queue", "pull", "kept", f"--endpoints={release.host}:4101")
        assert generated_secret() == secret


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


def reversal(release: Release) -> None:
    """Takes a scale-down back half-way, and then finishes another. No client gets an error."""
    with step("install with 12 groups"):
        release.set(settings={"groups": 12})
        release.wait_for_nodes(3)
    founders = uids()
    with release.load(may_fail=False):
        with step("scale to 5"):
            release.set(replicas=5)
            release.wait_for_nodes(5, running_min=3)
            release.wait_for_balance()
        before, surplus = nodes(), ["node3", "node4"]

        def is_half_way() -> bool:
            now = nodes()
            if any("groups" not in node for node in now.values()):
                return False
            left = [len(votes(now.get(name, {}))) for name in surplus]
            assert all(left), f"a pod has handed everything over before the reversal: {now}"
            had = sum(len(votes(before[name])) for name in surplus)
            if sum(left) > had - 2 or any(now[name]["part"] != "leaving" for name in surplus):
                return False
            print(f"{sum(left)} of {had} replicas are still on the leaving pods, ", end="")
            return True

        with step("start back to 3"):
            # Small groups would all have moved before Helm can reverse. So only node2 may take replicas. With 7 or more of the 12
            # groups on each node, it shares one with each leaving node, and that replica has to stay.
            for name in ["node0", "node1"]:
                trine(f"cluster maintenance {name}")
            release.set(replicas=3)
            release.machine.wait("both pods are leaving, and have handed over a part", is_half_way)
        with step("reverse to 5"):
            release.set(replicas=5)
            release.machine.wait("no node is leaving", lambda: all(node["part"] == "voter" for node in nodes().values()))
            for name in ["node0", "node1"]:
                trine(f"cluster maintenance {name} --end")
            release.wait_for_nodes(5, running_min=3)
            release.wait_for_balance()
            for name, node in nodes().items():
                assert node["incarnation"] == before[name]["incarnation"], f"{name} has left, and joined again empty"
        with step("scale to 3"):
            release.set(replicas=3)
            release.wait_for_nodes(3, running_min=3)
            release.wait_for_balance()
    assert uids() == founders, "scaling has restarted a pod"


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


def wide(release: Release) -> None:
    """Recovers, restores and shrinks five pods, of which none has every group."""
    queues = [f"kept{number}" for number in range(20)]

    def check_data(count: int) -> None:
        release.wait_for_nodes(count)
        release.wait_for_balance()
        for queue in queues:
            assert "precious" in trine(f"queue peek {queue}"), queue

    with step("install 5 pods with 5 groups"):
        release.set(replicas=5, settings={"groups": 5})
        release.wait_for_nodes(5)
        release.wait_for_balance()
        for queue in queues:
            trine(f"queue push {queue} precious")
    file = back_up(release)
    held = {name.replace("node", "data-trine-"): votes(node) for name, node in nodes().items()}
    # The new cluster begins on a pod that is no founder, with as few further volumes as it takes.
    claim = "data-trine-4"
    own = held.pop(claim)
    choices = (choice for count in (1, 2) for choice in combinations(held, count))
    others = next(choice for choice in choices if len(own.union(*(held[other] for other in choice))) == 5)
    with step("one volume is not enough for a recovery"):
        release.uninstall()
        kubectl(f"delete pvc {' '.join(held.keys() - others)}")
        release.set(recover={"claim": claim})
        assert "no replica of group" in release.log_of_failed_job("trine-recover")
    with step(f"recover from {1 + len(others)} volumes"):
        release.uninstall()
        release.set(recover={"claim": claim, "from": others})
        cluster_id = re.findall(CLUSTER_ID, release.log_of_job("trine-recover"))[0]
        # A claim outlives its deletion while the pod of the Job exists.
        kubectl("delete pod --selector=job-name=trine-recover")
        kubectl(f"delete pvc {' '.join(others)}")
        release.set(recover={}, clusterId=cluster_id, settings={"groups": 5, "join": True})
        check_data(5)
    with step("a rollback does not recover again"):
        release.roll_back_in_vain("trine-recover", cluster_id)
    with step("restore onto 5 pods"):
        release.uninstall()
        kubectl(f"delete pvc {NODES}")
        release.set(restore={"claim": "trine-backup", "file": file.name}, settings={"groups": 5})
        logs = "".join(release.log_of_job(f"trine-restore-{ordinal}") for ordinal in range(5))
        [cluster_id] = set(re.findall(CLUSTER_ID, logs))
        release.set(restore={}, clusterId=cluster_id)
        check_data(5)
    for ordinal in [0, 4]:
        with step(f"restored pod {ordinal} loses its volume"):
            release.lose_volumes(ordinal)
            release.wait_for_nodes(5, running_min=4)
            release.wait_for_balance()
    with step("drain two pods, and then scale to 3"):
        trine("cluster drain node3 node4 --wait 240")
        shares = {node["node"]: node["replicas"] for node in json.loads(trine("cluster plan --json"))["nodes"]}
        assert shares["node3"] == shares["node4"] == 0, shares
        release.set(replicas=3)
        check_data(3)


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
    with release.load(f"--tls-dir={folder}/trine-client-load-tls", has_secret=False):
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
    scenarios = {each.__name__: each for each in [closed, upgrade, life, reversal, disaster, wide, secure, trial]}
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
        machine.import_image(IMAGE, arguments.new, "trine")
        machine.import_image("curl:test", Path("/usr/bin/curl"), "curl")
        # The commands in the chart's notes call it by its name.
        os.environ["PATH"] = f"{arguments.new.resolve().parent}:{os.environ['PATH']}"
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
