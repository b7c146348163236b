"""Checks what the Helm chart renders, and that a real API server accepts it. No pod runs. Start it with `.ci/run chart`."""

import json
import re
import tempfile
import tomllib
import unittest
from pathlib import Path

import yaml
from control_plane import CHART, ROOT, ControlPlane, Failed, Object, apply, enter_namespace, helm, kubectl, manifest, of_kind, render, run

ALL: Object = yaml.safe_load(Path(__file__).with_name("all-options.yaml").read_text())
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
    "recover": {**ALL, "recover": {"claim": "last"}},
    "restore": {**ALL, "settings": {"replicas": 5}, "restore": {"claim": "backups", "file": "last", "identitySecret": "age"}},
}
MISTAKES: list[tuple[Object, str]] = [
    ({"replicaCount": 5}, "replicaCount"),
    ({"replicas": 33}, "32"),
    ({"replicas": 1}, "set founders=1"),
    ({"founders": 1}, "does not grow"),
    ({"settings": {"log": False}}, "TARGET=LEVEL"),
    ({"settings": {"log": "info,trine=verbose"}}, "trine=verbose"),
    ({"settings": {"main-memory": "redis://:word@host"}}, "not secret"),
    ({"replicas": 8, "tls": {"enabled": True}}, "raise tls.nodes to 8"),
    ({"access": {"secret": "access"}}, "needs tls.enabled"),
    ({"access": {"keys": True}}, "needs access.secret"),
    ({"restore": {"file": "last"}}, "restore.claim"),
    ({"settings": {"memory-mb": 64}}, "the chart sets that flag"),
    ({"resources": {"limits": {"memory": "512M"}}}, "at least twice memoryMb, 512Mi"),
    ({"resources": {"limits": {"memory": "2GB"}}}, "such as 2Gi"),
    ({"fullnameOverride": "a" * 46}, "up to 44"),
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
    """Takes any fields, because the real definitions come with their operators."""
    schema = {"openAPIV3Schema": {"type": "object", "x-kubernetes-preserve-unknown-fields": True}}
    version = {"name": "v1", "served": True, "storage": True, "schema": schema}
    plural = f"{kind.lower()}s"
    spec = {"group": group, "scope": "Namespaced", "names": {"kind": kind, "plural": plural}, "versions": [version]}
    return manifest("apiextensions.k8s.io/v1", "CustomResourceDefinition", f"{plural}.{group}", spec=spec)


class Chart(unittest.TestCase):
    folder: Path

    @classmethod
    def setUpClass(cls) -> None:
        cls.folder = Path(cls.enterClassContext(tempfile.TemporaryDirectory()))
        plane = cls.enterClassContext(ControlPlane(cls.folder))
        plane.start_api_server("127.0.0.1")
        apply(*(definition(group, kind) for group, kinds in CUSTOM_KINDS.items() for kind in kinds))
        apply(manifest("scheduling.k8s.io/v1", "PriorityClass", ALL["priorityClassName"], value=1))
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

    def test_an_upgrade_neither_changes_the_founders_nor_restores(self) -> None:
        enter_namespace("installed")
        helm("install trine", {})
        helm("upgrade trine", {"replicas": 5})
        with self.assertRaisesRegex(Failed, "set founders=3"):
            helm("upgrade trine", {"replicas": 5, "founders": 5})
        with self.assertRaisesRegex(Failed, "below its 5 copies"):
            helm("upgrade trine", {"settings": {"replicas": 5}})
        with self.assertRaisesRegex(Failed, "uninstall the running one"):
            helm("upgrade trine", {"restore": {"claim": "backups", "file": "last"}})

    def test_the_jobs_of_a_restore_share_an_id_that_no_other_restore_has(self) -> None:
        [first], [second] = (set(re.findall(r"--restore-id=\w{16}\b", str(render(VARIANTS["restore"])))) for _ in range(2))
        self.assertNotEqual(first, second)

    def test_a_mistake_is_told_what_would_be_right(self) -> None:
        for values, advice in MISTAKES:
            with self.subTest(advice), self.assertRaisesRegex(Failed, advice):
                render(values)

    def test_settings_restart_the_pods_but_scaling_and_the_log_filter_do_not(self) -> None:
        before = node_pod(ALL)
        self.assertEqual(before, node_pod({**ALL, "replicas": 3, "settings": {**ALL["settings"], "log": "warn"}}))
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
