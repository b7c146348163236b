"""Checks what the Helm chart renders, and that a real API server accepts it. No pod runs. Start it with `.ci/run kubernetes`."""

import json
import re
import tempfile
import tomllib
import unittest
from collections import Counter
from datetime import UTC, datetime, timedelta
from pathlib import Path

import yaml
from control_plane import (
    CHART,
    ROOT,
    WITHOUT_LOOKUP,
    ControlPlane,
    Failed,
    Object,
    apply,
    enter_namespace,
    generated_secret,
    get,
    helm,
    kubectl,
    manifest,
    of_kind,
    render,
    run,
    steps_of_changelog,
    unpack_released_chart,
)

ALL: Object = yaml.safe_load(Path(__file__).with_name("all-options.yaml").read_text())
MANUAL = "".join(
    (ROOT / "docs" / page).read_text() for page in ["operate/kubernetes.md", "reference/helm-chart.md", "reference/versions.md"]
)
BACKUP: Object = {"backup": {"enabled": True}}
RESTORE: Object = {"restore": {"claim": "trine-backup", "file": "last"}}
RECOVER: Object = {"recover": {"claim": "data-trine-0"}}
TLS: Object = {"tls": {"enabled": True}}
OWN_SECRET: Object = {"extraEnv": [{"name": "TRINE_CREDENTIALS", "valueFrom": {"secretKeyRef": {"name": "own", "key": "word"}}}]}
# The values of the first upgrade from the released chart, and of the second.
OPEN, CLOSED = steps_of_changelog()
# Values that the chart has to accept, by the namespace in which each is tried.
VARIANTS: dict[str, Object] = {
    "no-options": {},
    "all-options": ALL,
    "trial": {"replicas": 1, "founders": 1, "resources": None},
    # YAML reads a key whose lines are all comments as null.
    "nulls": {
        **dict.fromkeys(["settings", "podLabels", "podAnnotations", "affinity", "nodeSelector", "extraEnv"]),
        "tls": {"enabled": True, "certManager": dict.fromkeys(["clients", "hosts", "issuerRef"])},
        "monitoring": {"enabled": True, "labels": None, "disabledAlerts": None},
        "restore": {"claim": "backups", "file": "last"},
    },
    "own-issuer": {"tls": {"enabled": True, "certManager": {"issuerRef": {"kind": "ClusterIssuer", "name": "company"}}}},
    "own-secrets": {"tls": {"enabled": True, "certManager": {"enabled": False}}, "backup": {"enabled": True, "claim": "mine"}},
    "recover": {**ALL, "recover": {"claim": "last", "from": ["other", "0.copy"]}},
    "restore": {**ALL, "settings": {"replicas": 5}, "restore": {"claim": "backups", "file": "last", "identitySecret": "age"}},
}
# Values that it has to refuse, each with a part of the expected error.
MISTAKES: list[tuple[Object, str]] = [
    ({"replicaCount": 5}, "replicaCount"),
    ({"replicas": 33}, "32"),
    ({"replicas": 1}, "set founders=1"),
    ({"founders": 1}, "does not grow"),
    ({"settings": {"log": False}}, "TARGET=LEVEL"),
    ({"settings": {"log": "info,trine=verbose"}}, "trine=verbose"),
    ({"settings": {"main-memory": "redis://:word@host"}}, "not secret"),
    ({"settings": {"main_memory": "redis://:word@host"}}, "not secret"),
    ({"settings": {"TRINE_MAIN_MEMORY": ["redis://:word@host"]}}, "not secret"),
    ({"settings": {"main-memory": "redis+unix:///run/redis?pass=word"}}, "not secret"),
    ({"settings": {"--Credentials": "word"}}, "not secret"),
    ({"settings": {'"credentials"': "word"}}, "the name of a flag"),
    ({"settings": {"TRINE_LOG": "verbose"}}, "TARGET=LEVEL"),
    ({"settings": {"groups": 3, "GROUPS": 5}}, "are one flag"),
    ({"settings": {"trine-cluster-id": "1"}}, "the chart sets that flag"),
    (RESTORE | RECOVER, "set one of them"),
    ({"recover": {"from": ["other"]}}, "needs recover.claim"),
    ({"recover": {"claim": "last", "from": ["other", "last"]}}, "take last out"),
    ({"recover": {"claim": "last", "from": ["other", "other"]}}, "recover.from"),
    ({"restore": RESTORE["restore"] | {"time": "2020-01-02T00:00:00Z"}}, "take restore out"),
    ({"restore": RESTORE["restore"] | {"time": "2120-01-02T00:00:00Z"}}, "set restore.time="),
    ({"replicas": 8, "tls": {"enabled": True}}, "raise tls.nodes to 8"),
    ({"access": {"secret": "access"}}, "needs tls.enabled"),
    ({"access": {"keys": True}}, "needs access.secret"),
    ({"credentials": {}}, "set credentials.secret=trine-credentials"),
    ({"openPorts": None}, "whether it would lock out clients"),
    ({"openPorts": ["metrics"]}, "'client', 'peer', 'http', 'sqs'"),
    ({"settings": {"open-port": "http"}}, "the chart sets that flag"),
    ({"extraEnv": [{"name": "TRINE_OPEN_PORT", "value": "http"}]}, "list the ports in openPorts"),
    ({"extraEnv": [{"name": "TRINE_CREDENTIALS", "value": ""}]}, "is empty"),
    (OWN_SECRET, "keep one of them"),
    ({"restore": {"file": "last"}}, "restore.claim"),
    ({"settings": {"memory-mb": 64}}, "the chart sets that flag"),
    ({"resources": {"limits": {"memory": "512M"}}}, "at least twice memoryMb, 512Mi"),
    ({"resources": {"limits": {"memory": "2GB"}}}, "such as 2Gi"),
    ({"fullnameOverride": "a" * 46}, "up to 44"),
]
# An installation, the same one in other spellings, and the changes to it that an upgrade has to refuse.
INSTALLED: Object = {"replicas": 5, "clusterId": "5eed", "settings": {"groups": 4}, "storage": {"size": "1.5Gi"}}
RESPELLED: Object = {"replicas": 5, "clusterId": "005EED", "settings": {"TRINE_GROUPS": "4", "replicas": 3}, "storage": {"size": "1536Mi"}}
CHANGES: list[tuple[Object, str]] = [
    ({"founders": 5}, "set founders=3"),
    ({"clusterId": ""}, "set clusterId=5eed"),
    ({"extraEnv": [{"name": "TRINE_CLUSTER_ID", "value": "1"}]}, "set clusterId=5eed"),
    ({"settings": {}}, "set settings.groups=4"),
    ({"extraEnv": [{"name": "TRINE_GROUPS", "value": "5"}]}, "set settings.groups=4"),
    ({"settings": {"groups": 4, "--Replicas": [5]}}, "set settings.replicas=3"),
    ({"storage": {"size": "2Gi"}}, "set storage.size=1536Mi"),
    ({"storage": {"size": "1.5Gi", "className": "fast"}}, 'set storage.className=""'),
    (RESTORE, "uninstall the running one"),
    (RECOVER, "uninstall the running one"),
]
CUSTOM_KINDS = {"cert-manager.io": ["Certificate", "Issuer"], "monitoring.coreos.com": ["ServiceMonitor", "PrometheusRule"]}


def node_pod(values: Object) -> Object:
    return dict(of_kind("StatefulSet", render(values))[0]["spec"]["template"])


def pods(objects: list[Object]) -> list[Object]:
    """A pod of each workload, as its controller would make it."""
    made = []
    for each in objects:
        if each["kind"] in ("StatefulSet", "CronJob", "Job"):
            spec = each["spec"].get("jobTemplate", each)["spec"]
            pod = spec["template"]["spec"]
            claims = [claim["metadata"]["name"] for claim in spec.get("volumeClaimTemplates", [])]
            pod["volumes"] += [{"name": name, "persistentVolumeClaim": {"claimName": name}} for name in claims]
            made.append(manifest("v1", "Pod", each["metadata"]["name"], spec=pod))
    return made


def definition(group: str, kind: str) -> Object:
    """The definition of a custom resource. It takes any fields, because the real definitions come with their operators."""
    schema = {"openAPIV3Schema": {"type": "object", "x-kubernetes-preserve-unknown-fields": True}}
    version = {"name": "v1", "served": True, "storage": True, "schema": schema}
    plural = f"{kind.lower()}s"
    spec = {"group": group, "scope": "Namespaced", "names": {"kind": kind, "plural": plural}, "versions": [version]}
    return manifest("apiextensions.k8s.io/v1", "CustomResourceDefinition", f"{plural}.{group}", spec=spec)


def arguments(flag: str, jobs: list[Object]) -> set[str]:
    """The values that the Jobs give this flag."""
    words = [word for job in of_kind("Job", jobs) for word in job["spec"]["template"]["spec"]["containers"][0]["args"]]
    return {word.removeprefix(f"{flag}=") for word in words if word.startswith(f"{flag}=")}


def claims() -> dict[str, str]:
    """The uid of each claim that nobody has deleted."""
    found = [claim["metadata"] for claim in get("pvc")["items"]]
    return {each["name"]: each["uid"] for each in found if "deletionTimestamp" not in each}


def delete_claim(name: str) -> None:
    """Also does the part of the controller, which does not run."""
    kubectl(f"delete pvc {name} --wait=false")
    kubectl(f'patch pvc {name} --patch={{"metadata":{{"finalizers":null}}}}')


def make_claim(name: str) -> None:
    """As the StatefulSet does, without annotations."""
    spec = {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "20Gi"}}}
    apply(manifest("v1", "PersistentVolumeClaim", name, spec=spec))


def complete_jobs() -> None:
    """Does the part of the controller, which does not run."""
    for job in get("jobs")["items"]:
        kubectl(f'patch job {job["metadata"]["name"]} --subresource=status --patch={{"status":{{"succeeded":1}}}}')


def sync(values: Object) -> None:
    """Applies a rendering that had no `lookup`, in waves as Argo CD does."""
    objects = render(values)
    early = [each for each in objects if each["metadata"].get("annotations", {}).get("argocd.argoproj.io/sync-wave") == "-1"]
    if early:
        apply(*early)
    apply(*objects)


def versions() -> list[str]:
    """The resource versions of the release's objects, which show whether anything has changed."""
    return [each["metadata"]["resourceVersion"] for each in get("configmaps,statefulsets,jobs,secrets")["items"]]


def command_of_manual(start: str) -> str:
    """The one command in the manual that begins so. The tests run it, so that the manual stays right."""
    [line] = set(re.findall(rf"`({start} [^`]+)`", MANUAL))
    return str(line)


def variables(workload: str = "statefulset trine") -> Object:
    """The variables of an installed workload, each with its value or the reference to it."""
    spec = get(workload)["spec"]
    env = spec.get("jobTemplate", {"spec": spec})["spec"]["template"]["spec"]["containers"][0]["env"]
    return {each["name"]: each.get("value") or each["valueFrom"] for each in env}


def reference(secret: str, key: str = "secret") -> Object:
    return {"secretKeyRef": {"name": secret, "key": key}}


def make_pods(*machines: str) -> None:
    """Does the part of the controller: replaces the pods by one on each machine. The scheduler places those with an empty name."""
    kubectl("delete pods --all --grace-period=0 --force")
    template = get("statefulset trine")["spec"]["template"]
    # The claims would keep the scheduler waiting for volumes.
    template["spec"]["volumes"].append({"name": "data", "emptyDir": {}})
    for ordinal, machine in enumerate(machines):
        metadata = {"name": f"trine-{ordinal}", "labels": template["metadata"]["labels"]}
        apply(manifest("v1", "Pod", "", metadata=metadata, spec=template["spec"] | {"nodeName": machine}))


def make_machine(name: str, pool: str, taints: list[Object], is_favourite: bool = False) -> None:
    labels = {"kubernetes.io/hostname": name, "pool": pool, "favourite": str(is_favourite)}
    status = {"allocatable": {"cpu": "8", "memory": "32Gi", "pods": "100"}}
    kubectl("create --filename=-", json.dumps(manifest("v1", "Node", "", metadata={"name": name, "labels": labels}, status=status)))
    # This also removes the taint of a machine that is not ready.
    run("kubectl", "patch", "node", name, "--type=merge", f"--patch={json.dumps({'spec': {'taints': taints}})}")


def is_spread_evenly() -> bool:
    constraints = get("statefulset trine")["spec"]["template"]["spec"]["topologySpreadConstraints"]
    return any(each["topologyKey"] == "kubernetes.io/hostname" for each in constraints)


class Chart(unittest.TestCase):
    folder: Path
    released: Path
    plane: ControlPlane

    @classmethod
    def setUpClass(cls) -> None:
        cls.folder = Path(cls.enterClassContext(tempfile.TemporaryDirectory()))
        cls.plane = plane = cls.enterClassContext(ControlPlane(cls.folder))
        plane.start_api_server("127.0.0.1")
        apply(*(definition(group, kind) for group, kinds in CUSTOM_KINDS.items() for kind in kinds))
        apply(manifest("scheduling.k8s.io/v1", "PriorityClass", ALL["priorityClassName"], value=1))
        cls.released = unpack_released_chart(cls.folder)
        plane.wait("the custom kinds are served", lambda: kubectl("wait crd --all --for=condition=Established"))

    def test_restricted_pod_security_accepts_every_variant(self) -> None:
        for name, values in VARIANTS.items():
            with self.subTest(name):
                enter_namespace(name)
                helm("lint --strict", values)
                objects = render(values)
                apply(manifest("v1", "ServiceAccount", "default"), *objects)
                accepted = pods(objects)
                apply(*accepted)
                with self.assertRaisesRegex(Failed, "violates PodSecurity"):
                    apply(manifest("v1", "Pod", "as-root", spec={**accepted[0]["spec"], "securityContext": {}}))

    def test_an_upgrade_refuses_what_cannot_change_and_changes_nothing(self) -> None:
        enter_namespace("installed")
        helm("install trine", INSTALLED, self.released)
        before = versions()
        for change, advice in [*CHANGES, ({"fullnameOverride": "other"}, "set fullnameOverride=trine")]:
            with self.subTest(change), self.assertRaisesRegex(Failed, advice):
                helm("upgrade trine", INSTALLED | OPEN | change)
        self.assertEqual(versions(), before)
        helm("upgrade trine", RESPELLED | OPEN)
        helm("upgrade trine", INSTALLED)

    def test_the_generated_secret_outlives_all_that_helm_does_and_is_shown_nowhere(self) -> None:
        enter_namespace("generated")
        notes = helm("install trine", BACKUP)
        secret = generated_secret()
        self.assertRegex(secret, "^[A-Za-z0-9]{43}$")
        self.assertNotIn(secret, notes + kubectl("get statefulsets,cronjobs,configmaps --output=json"))
        for workload in ["statefulset trine", "cronjob trine-backup"]:
            self.assertEqual(variables(workload)["TRINE_CREDENTIALS"], reference("trine-credentials"))
        self.assertNotIn("TRINE_OPEN_PORT", variables())
        self.assertIn("No port is open", notes)
        self.assertIn("OPEN PORTS: http. ", helm("upgrade trine", {"openPorts": ["sqs", "http"]}))
        run("helm", "rollback", "trine", "1")
        for values in [{}, RESTORE, RECOVER]:
            run("helm", "uninstall", "trine")
            helm("install trine", values)
        helm("upgrade trine", {"clusterId": "2"})
        self.assertEqual(generated_secret(), secret)
        enter_namespace("generated-again")
        helm("install trine", {})
        self.assertNotEqual(generated_secret(), secret)

    def test_an_upgrade_does_not_change_the_secret_of_running_nodes(self) -> None:
        enter_namespace("kept")
        helm("install trine", {})
        for name, word in [("other", "another"), ("copy", generated_secret())]:
            kubectl(f"create secret generic {name} --from-literal=secret={word}")
        before = versions()
        for values, advice in [
            ({"credentials": {"secret": "other"}}, "set credentials.secret=trine-credentials"),
            (TLS, "set credentials.secret=trine-credentials"),
            ({"credentials": {"key": "word"}}, "no secret under the key word"),
        ]:
            with self.subTest(values), self.assertRaisesRegex(Failed, advice):
                helm("upgrade trine", values)
        self.assertEqual(versions(), before)
        kubectl("delete secret trine-credentials")
        with self.assertRaisesRegex(Failed, "trine-credentials is gone"):
            helm("upgrade --reset-values trine", {})
        helm("upgrade trine", {"credentials": {"secret": "copy"}})
        helm("upgrade trine", {"credentials": {"secret": "other"}, "replicas": 0})
        helm("upgrade trine", {"credentials": {"secret": "other"}})
        self.assertEqual(variables()["TRINE_CREDENTIALS"], reference("other"))

    def test_an_open_release_gets_its_secret_in_the_two_steps_of_the_changelog(self) -> None:
        enter_namespace("opened")
        helm("install trine", {}, self.released)
        make_pods("a", "b", "c")
        before = versions()
        for flags, values, advice in [
            ("", {}, r"upgrade with `openPorts: \[client, peer, http\]`"),
            ("--reuse-values", {}, "upgrade with `openPorts"),
            ("", {"replicas": 0}, "upgrade with `openPorts"),
            ("", CLOSED, "keep peer in openPorts"),
            ("", OPEN | {"image": {"tag": "0.5.0"}}, "knows no open ports"),
        ]:
            with self.subTest(values), self.assertRaisesRegex(Failed, advice):
                helm(f"upgrade {flags} trine", values)
        self.assertEqual(versions(), before)
        helm("upgrade --reuse-values trine", OPEN)
        self.assertEqual(variables()["TRINE_OPEN_PORT"], "client http peer")
        with self.assertRaisesRegex(Failed, "until all pods have restarted"):
            helm("upgrade trine", CLOSED)
        make_pods("a", "b", "c")
        helm("upgrade trine", CLOSED)
        self.assertNotIn("TRINE_OPEN_PORT", variables())

    def test_the_volumes_of_an_open_release_get_no_secret_unasked(self) -> None:
        enter_namespace("reinstalled")
        make_claim("data-trine-0")
        with self.assertRaisesRegex(Failed, "from an earlier release"):
            helm("install trine", {})
        helm("install trine", CLOSED)

    def test_a_release_that_demands_tls_everywhere_needs_no_step_and_no_secret(self) -> None:
        enter_namespace("demanding")
        helm("install trine", TLS | BACKUP, self.released)
        helm("upgrade trine", TLS | BACKUP)
        self.assertNotIn("TRINE_CREDENTIALS", variables() | variables("cronjob trine-backup"))
        self.assertNotIn("trine-credentials", kubectl("get secrets") + helm("template trine", TLS))

    def test_a_release_with_a_plain_port_is_told_which_ports_to_keep_open(self) -> None:
        enter_namespace("plain-http")
        values = {"tls": {"enabled": True, "http": "off"}, "sqs": {"enabled": True}}
        helm("install trine", values, self.released)
        with self.assertRaisesRegex(Failed, r"`openPorts: \[http, sqs, peer\]`"):
            helm("upgrade trine", values)

    def test_a_release_keeps_a_secret_of_its_own(self) -> None:
        sources: dict[str, Object] = {"variable": OWN_SECRET, "file": {"settings": {"credentials-file": "/etc/own/word"}}}
        for name, values in sources.items():
            with self.subTest(name):
                enter_namespace(f"own-{name}")
                helm("install trine", values, self.released)
                before = variables().get("TRINE_CREDENTIALS")
                with self.assertRaisesRegex(Failed, r"`openPorts: \[http\]`"):
                    helm("upgrade trine", values)
                with self.assertRaisesRegex(Failed, "take away the secret"):
                    helm("upgrade trine", OPEN)
                helm("upgrade trine", values | BACKUP | CLOSED)
                self.assertEqual(
                    [variables(it).get("TRINE_CREDENTIALS") for it in ["statefulset trine", "cronjob trine-backup"]], [before] * 2
                )
                self.assertNotIn("trine-credentials", kubectl("get secrets"))

    def test_without_lookup_no_rendering_has_a_secret(self) -> None:
        self.assertEqual(of_kind("Secret", render(BACKUP)), [])
        self.assertEqual(render(BACKUP), render(BACKUP))

    def test_the_scheduler_parts_the_pods_as_far_as_the_machines_allow(self) -> None:
        self.plane.start("kube-scheduler", f"--kubeconfig={self.plane.kubeconfig}", "--leader-elect=false", "--secure-port=0")
        # With `spread: preferred`, this preference and the taints of the other machines put all pods on the first.
        favourite = {"weight": 100, "preference": {"matchExpressions": [{"key": "favourite", "operator": "In", "values": ["True"]}]}}
        affinity = {"nodeAffinity": {"preferredDuringSchedulingIgnoredDuringExecution": [favourite]}}

        def machines() -> list[str]:
            return [pod["spec"].get("nodeName", "") for pod in get("pods")["items"]]

        for spread, count, shares in [("preferred", 3, [3]), ("auto", 3, [1, 1, 1]), ("auto", 2, [1, 2]), ("auto", 1, [3])]:
            with self.subTest(spread=spread, machines=count):
                pool = f"{spread}-on-{count}"
                enter_namespace(pool)
                make_machine(f"{pool}-control", pool, [{"key": "control-plane", "effect": "NoSchedule"}])
                make_machine(f"{pool}-0", pool, [], is_favourite=True)
                for number in range(1, count):
                    make_machine(f"{pool}-{number}", pool, [{"key": "busy", "effect": "PreferNoSchedule"}])
                values = {"nodeSelector": {"pool": pool}, "affinity": affinity} | ({} if spread == "auto" else {"spread": spread})
                self.assertIn("CAN LOSE THE CLUSTER", helm("install trine", values))
                make_pods("", "", "")
                self.plane.wait("each pod has a machine", lambda: all(machines()))
                self.assertEqual(sorted(Counter(machines()).values()), shares)
                self.assertEqual(f"WARNING: 3 pods share {len(shares)} machine" in helm("upgrade trine", values), len(shares) < 3)
                self.assertEqual(is_spread_evenly(), spread == "auto")

    def test_pods_that_may_be_tied_to_one_machine_are_not_forced_apart(self) -> None:
        enter_namespace("crowded")
        helm("install trine", {}, self.released)
        for machines, is_forced in [([], False), (["a", "b"], False), (["a", "a", "b"], False), (["a", "b", "c"], True)]:
            make_pods(*machines)
            helm("upgrade trine", OPEN)
            self.assertEqual(is_spread_evenly(), is_forced, machines)

    def test_the_nodes_of_an_old_release_are_stopped_before_they_are_upgraded(self) -> None:
        enter_namespace("old")
        helm("install trine", INSTALLED, self.released)
        kubectl("label --overwrite statefulset trine app.kubernetes.io/version=0.4.0")
        with self.assertRaisesRegex(Failed, "stop the nodes with replicas=0"):
            helm("upgrade trine", INSTALLED | OPEN)
        # The label above belongs to kubectl.
        helm("upgrade --force-conflicts trine", INSTALLED | OPEN | {"replicas": 0})
        helm("upgrade trine", INSTALLED)

    def test_without_lookup_the_api_server_refuses_what_cannot_change(self) -> None:
        enter_namespace("synced")
        apply(*render(INSTALLED, self.released))
        sync(RESPELLED)
        before = versions()
        for change, _ in CHANGES:
            with self.subTest(change), self.assertRaisesRegex(Failed, "(?s)trine-fixed.*immutable"):
                sync(INSTALLED | change)
        self.assertEqual(versions(), before)

    def test_without_lookup_no_way_leads_back_to_a_recovery(self) -> None:
        enter_namespace("reverted")
        sync({})
        kubectl("delete configmap trine-fixed")
        sync(RECOVER)
        sync({"clusterId": "2"})
        with self.assertRaisesRegex(Failed, "(?s)trine-fixed.*immutable"):
            sync(RECOVER)

    def test_a_cluster_does_not_shrink_below_its_copies(self) -> None:
        enter_namespace("shrunk")
        helm("install trine", {"replicas": 5, "settings": {"TRINE_REPLICAS": 5}})
        with self.assertRaisesRegex(Failed, "below its 5 copies"):
            helm("upgrade trine", {"settings": {"TRINE_REPLICAS": 5}})

    def test_a_recovery_names_the_old_cluster_also_after_a_rollback(self) -> None:
        enter_namespace("recovered")
        helm("install trine", RECOVER | {"clusterId": "1"})
        with self.assertRaisesRegex(Failed, "Take recover out"):
            helm("upgrade trine", RECOVER | {"clusterId": "2"})
        with self.assertRaisesRegex(Failed, "set settings.groups=3"):
            helm("upgrade trine", {"clusterId": "2", "settings": {"groups": 4}})
        helm("upgrade trine", {"clusterId": "2"})
        run("helm", "rollback", "trine")
        self.assertEqual(arguments("--only-cluster", get("jobs")["items"]), {"1"})
        helm("upgrade trine", {"clusterId": "2"})
        pinned = render({"clusterId": "2", "recover": RECOVER["recover"] | {"clusterId": "1"}})
        self.assertEqual(arguments("--only-cluster", pinned), {"1"})

    def test_a_recovery_of_the_released_chart_ends_and_a_rollback_names_the_old_cluster(self) -> None:
        enter_namespace("recovered-earlier")
        helm("install trine", RECOVER | {"clusterId": "1"}, self.released)
        helm("upgrade trine", CLOSED | {"clusterId": "2"})
        run("helm", "rollback", "trine")
        self.assertEqual(arguments("--only-cluster", get("jobs")["items"]), {"1"})

    def test_no_step_of_helm_deletes_a_claim_or_makes_one_for_a_second_restore(self) -> None:
        enter_namespace("restored")
        helm("install trine", BACKUP | RESTORE)
        ids, made = arguments("--restore-id", get("jobs")["items"]), claims()
        self.assertEqual(set(made), {"trine-backup", "data-trine-0", "data-trine-1", "data-trine-2"})
        kubectl("delete job trine-restore-0")
        helm("upgrade trine", BACKUP | RESTORE)
        self.assertEqual(arguments("--restore-id", get("jobs")["items"]), ids)
        helm("upgrade trine", {"clusterId": "2", "settings": {"groups": 4}})
        self.assertEqual(claims(), made)
        delete_claim("data-trine-1")
        delete_claim("data-trine-2")
        make_claim("data-trine-2")
        left = claims()
        run("helm", "rollback", "trine", "1")
        with self.assertRaisesRegex(Failed, "earlier restore would fill data-trine-1"):
            helm("upgrade trine", RESTORE)
        run("helm", "rollback", "trine", "3")
        run("helm", "uninstall", "trine")
        self.assertEqual(claims(), left)
        with self.assertRaisesRegex(Failed, "delete the claim data-trine-2"):
            helm("install trine", RESTORE)

    def test_a_recovery_reads_each_further_claim(self) -> None:
        others = ["data-trine-1", "data-trine-4"]
        jobs = of_kind("Job", render({"recover": RECOVER["recover"] | {"from": others}}))
        [pod] = [each["spec"] for each in pods(jobs)]
        paths = {mount["name"]: mount["mountPath"] for mount in pod["containers"][0]["volumeMounts"]}
        folders = {volume["persistentVolumeClaim"]["claimName"]: f"{paths[volume['name']]}/data" for volume in pod["volumes"]}
        self.assertEqual(arguments("--data-dir", jobs), {folders["data-trine-0"]})
        self.assertEqual(arguments("--from", jobs), {folders[claim] for claim in others})

    def test_a_restore_fills_every_pod_and_at_least_the_founders(self) -> None:
        for replicas, count in [(5, 5), (0, 3)]:
            objects = render(RESTORE | {"replicas": replicas})
            nodes = {f"node{ordinal}" for ordinal in range(count)}
            self.assertEqual(arguments("--node", objects), nodes)
            self.assertEqual(len(of_kind("PersistentVolumeClaim", objects)), count)
            for job in of_kind("Job", objects):
                self.assertEqual({member.split(",")[0] for member in arguments("--member", [job])}, nodes)

    def test_a_restore_of_the_released_chart_keeps_its_members_and_then_grows(self) -> None:
        enter_namespace("restored-earlier")
        helm("install trine", RESTORE | {"replicas": 5}, self.released)
        with self.assertRaisesRegex(Failed, "begun with 5 pods"):
            helm("upgrade trine", CLOSED | RESTORE | {"replicas": 6})
        complete_jobs()
        helm("upgrade trine", CLOSED | {"clusterId": "2", "replicas": 6})

    def test_a_new_cluster_starts_with_every_pod_that_has_its_data(self) -> None:
        for name, values in [("restored", RESTORE), ("recovered", {"recover": {"claim": "data-trine-4"}})]:
            with self.subTest(name):
                enter_namespace(f"{name}-on-five")
                helm("install trine", {**values, "replicas": 5})
                complete_jobs()
                with self.assertRaisesRegex(Failed, "set replicas=5"):
                    helm("upgrade trine", {"clusterId": "2", "replicas": 4})
                helm("upgrade trine", {"clusterId": "2", "replicas": 5})
                helm("upgrade trine", {"clusterId": "2"})
                run("helm", "rollback", "trine", "1")
                helm("upgrade trine", {"clusterId": "2"})

    def test_no_tool_prunes_or_replaces_a_claim(self) -> None:
        found = {it["metadata"]["name"]: it["metadata"]["annotations"] for it in of_kind("PersistentVolumeClaim", render(BACKUP | RESTORE))}
        self.assertEqual(set(found), {"trine-backup", "data-trine-0", "data-trine-1", "data-trine-2"})
        for notes in found.values():
            self.assertEqual(notes["argocd.argoproj.io/sync-options"], "Prune=false,Delete=false,Replace=false")
            self.assertEqual([notes[f"kustomize.toolkit.fluxcd.io/{key}"] for key in ["prune", "ssa"]], ["disabled", "IfNotPresent"])
            # Argo CD deletes hooks.
            self.assertNotIn("helm.sh/hook", notes)

    def test_kubectl_prunes_no_claim(self) -> None:
        def prune(values: Object) -> None:
            kubectl(
                "apply --prune --selector=app.kubernetes.io/instance=trine --filename=-", helm("template trine", WITHOUT_LOOKUP | values)
            )

        for name, before, after in [("restored", RESTORE, {"clusterId": "2"}), ("backed-up", BACKUP, {})]:
            with self.subTest(name):
                enter_namespace(f"pruned-{name}")
                prune(before)
                made = claims()
                self.assertNotEqual(made, {})
                with self.assertRaisesRegex(Failed, "(?s)-claims.*immutable"):
                    prune(after)
                for start in ["kubectl annotate pvc", "kubectl delete configmap --selector"]:
                    run(*command_of_manual(start).split())
                prune(after)
                self.assertEqual(claims(), made)

    def test_the_claim_of_the_backups_neither_shrinks_nor_changes_its_class(self) -> None:
        enter_namespace("backed-up")
        helm("install trine", BACKUP)
        for storage, advice in [({"size": "1Gi"}, "set backup.storage.size=20Gi"), ({"className": "slow"}, "keeps its class")]:
            with self.assertRaisesRegex(Failed, advice):
                helm("upgrade trine", {"backup": {"enabled": True, "storage": storage}})

    def test_the_jobs_of_a_restore_share_an_id_that_no_other_restore_has(self) -> None:
        [first], [second] = (arguments("--restore-id", render(RESTORE)) for _ in range(2))
        self.assertNotEqual(first, second)

    def test_a_restore_with_a_time_has_one_id_which_tells_that_time(self) -> None:
        time = datetime.now(UTC).replace(microsecond=0) - timedelta(hours=1)
        renderings = [render({"restore": {"claim": "backups", "file": file, "time": time.isoformat()}}) for file in ["a", "a", "b"]]
        [first], [again], [other] = (arguments("--restore-id", each) for each in renderings)
        self.assertEqual(first, again)
        self.assertNotEqual(first, other)
        self.assertEqual(int(first, 16) >> 32, (time - datetime(2020, 1, 1, tzinfo=UTC)).total_seconds())

    def test_the_jobs_take_more_flags(self) -> None:
        for [(step, values)] in [RESTORE.items(), RECOVER.items()]:
            self.assertEqual(arguments("--more", render({step: values | {"extraArgs": ["--more=1"]}})), {"1"})

    def test_the_manual_drains_a_machine(self) -> None:
        enter_namespace("drained")
        apply(*render({}), manifest("v1", "Node", "machine"))
        [pod] = pods(render({}))
        owner = {"apiVersion": "apps/v1", "kind": "StatefulSet", "name": "trine", "controller": True}
        pod["metadata"]["ownerReferences"] = [owner | {"uid": get("statefulset trine")["metadata"]["uid"]}]
        # No kubelet would confirm the end of a grace period.
        pod["spec"] |= {"nodeName": "machine", "terminationGracePeriodSeconds": 0}
        apply(pod)
        run(*command_of_manual("kubectl drain").replace("MACHINE", "machine").split())
        self.assertEqual(get("pods")["items"], [])

    def test_the_autoscaler_may_evict_the_pods(self) -> None:
        key = "cluster-autoscaler.kubernetes.io/safe-to-evict-local-volumes"
        pod = node_pod({"extraVolumes": [{"name": "mine", "emptyDir": {}}], "podAnnotations": {key: "mine"}})
        local = [volume["name"] for volume in pod["spec"]["volumes"] if "emptyDir" in volume]
        self.assertEqual(pod["metadata"]["annotations"][key].split(","), local)

    def test_the_manual_takes_the_size_back_from_kubectl_scale(self) -> None:
        enter_namespace("scaled")
        helm("install trine", {})
        kubectl("scale statefulset trine --replicas=5")
        helm("upgrade trine", {"replicas": 5})
        helm(command_of_manual("helm upgrade").removeprefix("helm ") + " trine", {"replicas": 3})
        helm("upgrade trine", {"replicas": 0})
        self.assertEqual(get("statefulset trine")["spec"]["replicas"], 0)

    def test_the_claim_template_has_its_kind_as_the_api_server_stores_it(self) -> None:
        [claim] = of_kind("StatefulSet", render({}))[0]["spec"]["volumeClaimTemplates"]
        self.assertEqual((claim["apiVersion"], claim["kind"]), ("v1", "PersistentVolumeClaim"))

    def test_a_mistake_is_told_what_would_be_right(self) -> None:
        for values, advice in MISTAKES:
            with self.subTest(advice), self.assertRaisesRegex(Failed, advice):
                render(values)

    def test_settings_restart_the_pods_but_scaling_and_the_log_filter_do_not(self) -> None:
        before = node_pod(ALL)
        self.assertEqual(before, node_pod({**ALL, "replicas": 3, "settings": {**ALL["settings"], "log": "warn"}}))
        self.assertEqual(node_pod({}), node_pod({"settings": {"TRINE_LOG": "warn"}}))
        self.assertNotEqual(before, node_pod({**ALL, "settings": {**ALL["settings"], "cache-mb": 1}}))

    def test_settings_keep_their_types(self) -> None:
        written = tomllib.loads(of_kind("ConfigMap", render(ALL))[0]["data"]["trine.toml"])
        self.assertEqual(json.dumps(written, sort_keys=True), json.dumps(ALL["settings"], sort_keys=True))

    def test_jobs_have_annotations_of_their_own(self) -> None:
        [job] = of_kind("Job", render(VARIANTS["recover"]))
        self.assertEqual(job["spec"]["template"]["metadata"]["annotations"], ALL["jobAnnotations"])

    def test_an_ip_address_is_no_dns_name(self) -> None:
        [node] = [it["spec"] for it in of_kind("Certificate", render(ALL)) if it["metadata"]["name"].endswith("node0")]
        self.assertEqual((node["dnsNames"][-1], node["ipAddresses"]), ("queues.example", ["192.0.2.1"]))

    def test_memory_follows_the_flag(self) -> None:
        resources = node_pod({"memoryMb": 100})["spec"]["containers"][0]["resources"]
        self.assertEqual([resources["requests"]["memory"], resources["limits"]["memory"]], ["400Mi", "400Mi"])

    def test_the_version_is_that_of_the_program(self) -> None:
        version = tomllib.loads((ROOT / "Cargo.toml").read_text())["workspace"]["package"]["version"]
        self.assertEqual(yaml.safe_load((CHART / "Chart.yaml").read_text())["appVersion"], version)

    def test_all_alerts_are_there_but_the_disabled_ones(self) -> None:
        files = yaml.safe_load((ROOT / "grafana/alerts.yml").read_text()), of_kind("PrometheusRule", render(ALL))[0]["spec"]
        source, rendered = ({rule["alert"] for group in file["groups"] for rule in group["rules"]} for file in files)
        self.assertEqual(source - rendered, set(ALL["monitoring"]["disabledAlerts"]))

    def test_alerts_see_only_their_own_cluster(self) -> None:
        enter_namespace("ours")
        rules = of_kind("PrometheusRule", render({"monitoring": {"enabled": True}}))[0]["spec"]
        (self.folder / "rules.yml").write_text(yaml.safe_dump(rules))
        series = [
            {"series": f'{metric}{{job="trine",namespace="{namespace}",service="trine-nodes"}}', "values": f"{value}x5"}
            for metric in ["up", "trine_raft_leader"]
            for namespace, value in [("ours", 0), ("healthy", 1), ("broken", 0)]
        ]
        firing = [{"labels": f'{{alertname="{name}",namespace="ours"}}', "value": 1} for name in ["TrineNodeDown", "TrineNoLeader"]]
        query = {"expr": 'count by (alertname, namespace) (ALERTS{alertstate="firing"})', "eval_time": "2m", "exp_samples": firing}
        test = {"interval": "1m", "input_series": series, "promql_expr_test": [query]}
        (self.folder / "test.yml").write_text(yaml.safe_dump({"rule_files": ["rules.yml"], "tests": [test]}))
        self.assertIn("SUCCESS", run("promtool", "test", "rules", self.folder / "test.yml"))


if __name__ == "__main__":
    unittest.main()
