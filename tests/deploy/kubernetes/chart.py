"""Checks what the Helm chart renders, and that a real API server accepts it. No pod runs. Start it with `.ci/run kubernetes`."""

import json
import re
import tempfile
import tomllib
import unittest
from datetime import UTC, datetime, timedelta
from pathlib import Path

import yaml
from control_plane import (
    CHART,
    ROOT,
    ControlPlane,
    Failed,
    Object,
    apply,
    enter_namespace,
    get,
    helm,
    kubectl,
    manifest,
    of_kind,
    render,
    run,
)

ALL: Object = yaml.safe_load(Path(__file__).with_name("all-options.yaml").read_text())
RELEASED_COMMIT = "9b44010"
MANUAL = "".join((ROOT / "docs" / page).read_text() for page in ["operate/kubernetes.md", "reference/helm-chart.md", "reference/versions.md"])
BACKUP: Object = {"backup": {"enabled": True}}
RESTORE: Object = {"restore": {"claim": "trine-backup", "file": "last"}}
RECOVER: Object = {"recover": {"claim": "data-trine-0"}}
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


class Chart(unittest.TestCase):
    folder: Path
    released: Path

    @classmethod
    def setUpClass(cls) -> None:
        cls.folder = Path(cls.enterClassContext(tempfile.TemporaryDirectory()))
        plane = cls.enterClassContext(ControlPlane(cls.folder))
        plane.start_api_server("127.0.0.1")
        apply(*(definition(group, kind) for group, kinds in CUSTOM_KINDS.items() for kind in kinds))
        apply(manifest("scheduling.k8s.io/v1", "PriorityClass", ALL["priorityClassName"], value=1))
        run("git", "-C", ROOT, "archive", f"--output={cls.folder}/released.tar", RELEASED_COMMIT, "deploy/helm", "grafana/alerts.yml")
        run("tar", "--extract", f"--file={cls.folder}/released.tar", f"--directory={cls.folder}")
        cls.released = cls.folder / "deploy/helm"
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
                helm("upgrade trine", INSTALLED | change)
        self.assertEqual(versions(), before)
        helm("upgrade trine", RESPELLED)
        helm("upgrade trine", INSTALLED)

    def test_the_nodes_of_an_old_release_are_stopped_before_they_are_upgraded(self) -> None:
        enter_namespace("old")
        helm("install trine", INSTALLED, self.released)
        kubectl("label --overwrite statefulset trine app.kubernetes.io/version=0.4.0")
        with self.assertRaisesRegex(Failed, "stop the nodes with replicas=0"):
            helm("upgrade trine", INSTALLED)
        helm("upgrade trine", INSTALLED | {"replicas": 0})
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

    def test_a_recovery_of_the_released_chart_ends_and_the_manual_bars_its_return(self) -> None:
        enter_namespace("recovered-earlier")
        helm("install trine", RECOVER, self.released)
        helm("upgrade trine", {"clusterId": "2"})
        run(*command_of_manual("kubectl delete secret").replace("REVISION", "1").split())
        with self.assertRaisesRegex(Failed, "no 1 version"):
            run("helm", "rollback", "trine")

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
        with self.assertRaisesRegex(Failed, "begun with 3 pods"):
            helm("upgrade trine", RESTORE | {"replicas": 5})
        complete_jobs()
        helm("upgrade trine", {"clusterId": "2", "replicas": 5})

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
            kubectl("apply --prune --selector=app.kubernetes.io/instance=trine --filename=-", helm("template trine", values))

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
