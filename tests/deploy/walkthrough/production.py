"""Runs the commands of docs/operate/production.md word for word, and checks what each section promises.

    production.py PROGRAMS DEBIAN

PROGRAMS has trine and trine-loadgen. DEBIAN is a folder for the machines' system, which the first run downloads.
Needs root, ip, debootstrap and systemd-nspawn.
"""

from __future__ import annotations

import json
import re
import shlex
import sys
from pathlib import Path
from typing import Any

from guards import Guards
from machines import ROOT, Machine, boot, bootstrap, isolate, soon

PAGE = (ROOT / "docs/operate/production.md").read_text()
SECTIONS = dict(re.findall(r"^## (.*?)\n(.*?)(?=^## |\Z)", PAGE, re.MULTILINE | re.DOTALL))
OPERATOR = "trine-cluster/operator"
# The load runs for a fixed time, which has to outlast the renewal.
LOAD_S = 120


def code(text: str, language: str) -> str:
    return "".join(re.findall(rf"^```{language}\n(.*?)^```$", text, re.MULTILINE | re.DOTALL))


class Walkthrough:
    """Has a method for each section of the page, named after its heading."""

    def __init__(self, machines: dict[str, Machine]) -> None:
        self.machines = machines
        self.laptop, self.app, self.ops = machines["laptop"], machines["app"], machines["ops"]
        self.nodes = [machines[f"db{number}"] for number in (1, 2, 3)]
        self.laptop.run("touch variables")

    def enter(self, line: str) -> str:
        """Runs a line on the laptop, with the variables that earlier lines have exported."""
        return self.laptop.run(f". ./variables\n{line}\nexport -p >variables")

    def follow(self, text: str) -> list[str]:
        """Returns what the commands print. Only the doctor gets further attempts, as the page allows."""
        printed = []
        for line in code(text, "sh").splitlines():
            print(f"$ {line}")
            if line == "trine doctor":
                soon(lambda: printed.append(self.enter("trine doctor")))
            else:
                printed.append(self.enter(line))
            print(printed[-1])
        return printed

    def as_producer(self, command: str, fails_with: str | None = None) -> str:
        """Runs a command in a unit that has the page's lines for a web process."""
        lines = " ".join(f"-p {line}" for line in re.findall(r"`([A-Z]\w+=\S+)`", SECTIONS["Workers and web processes"]))
        return self.app.run(f"systemd-run --quiet --pipe --uid www-data --working-directory /srv/shop {lines} {command}", fails_with)

    def prometheus(self, path: str) -> Any:
        return json.loads(self.ops.run(f"curl -fsS 127.0.0.1:9095/api/v1/{path}"))["data"]

    def check_scrapes(self) -> None:
        targets = self.prometheus("targets")["activeTargets"]
        assert [target["health"] for target in targets] == ["up"] * len(self.nodes), targets
        ready = {series["metric"]["node"] for series in self.prometheus("query?query=trine_ready==1")["result"]}
        assert ready == {node.name.replace("db", "node") for node in self.nodes}, ready

    def check_job(self) -> None:
        program = "from app import greet; print(greet.result(greet.send('Bob'), timeout=120))"
        assert self.as_producer(f"python3 -c {shlex.quote(program)}") == "Hello, Bob"

    def check_secrets(self) -> None:
        """The operator's keys are on no other machine, and other users can read no key."""
        keys = self.enter(f"cat {OPERATOR}/backup.key; grep -A2 'BEGIN PRIVATE' {OPERATOR}/authority.pem | tail -n 1")
        for machine in [*self.nodes, self.app, self.ops]:
            assert not machine.run(f"grep -rlF -e '{keys}' /etc /var/tmp /var/lib/trine* || true")
            assert not machine.run("find /etc/trine* -name '*.pem' -perm /o=r")

    def before_you_begin(self, text: str) -> None:
        self.app.run("mkdir -p /srv/shop/.venv/bin")
        (self.app.root / "srv/shop/app.py").write_text(code(text, "python"))
        worker = self.app.root / "srv/shop/.venv/bin/trine-worker"
        worker.write_text("#!/usr/bin/python3\nfrom trine.worker import main\nif __name__ == '__main__':\n    raise SystemExit(main())\n")
        worker.chmod(0o755)

    def set_up_the_cluster(self, text: str) -> None:
        commands = set(re.findall(r"^(?:trine )?\S+", code(text, "sh"), re.MULTILINE))
        assert len(commands) <= 5 and not re.search("[;|&>]", code(text, "sh")), commands
        job = self.follow(text)[-2]
        assert "Hello, Ann" in self.enter(f"trine queue result shop.mail {job} --wait 60s")
        soon(self.check_scrapes)
        assert not re.search("shop|backup|prometheus", refusals := self.enter("trine access refusals || test $? = 3")), refusals
        for node in self.nodes:
            for port in (4101, 4201):
                self.laptop.run(f"trine health --endpoints {node.name}.example:{port}", "requires TLS")
            self.laptop.run(f"curl -sS --fail-with-body http://{node.name}.example:9000/metrics", "requires TLS")
        assert self.ops.run("head -qn 1 /var/lib/trine-backup/* | sort -u") == "age-encryption.org/v1"
        self.ops.run("systemctl is-active trine-backup.timer")
        self.app.run("test ! -e /etc/trine-shop/producer.pem")
        self.check_secrets()
        for machine, units in [(self.nodes[0], "trine"), (self.app, "shop-worker"), (self.ops, "trine-backup.timer trine-prometheus")]:
            assert set(machine.run(f"systemctl is-enabled {units}").split()) == {"enabled"}
            warnings = machine.run("systemd-analyze verify --man=no $(find /etc/systemd/system -maxdepth 1 -type f)")
            assert not warnings, warnings

    def workers_and_web_processes(self, text: str) -> None:
        self.follow(text)
        assert "--processes 2" in self.app.run("tr '\\0' ' ' </proc/$(systemctl show shop-worker -P MainPID)/cmdline")
        self.check_job()
        self.as_producer("trine queue pull shop.mail", "may not")
        self.as_producer("trine queue push billing.mail hello", "may not")

    def open_the_console(self, text: str) -> None:
        authority, url, token = re.findall(r"`(\S+/\S+)`", text)
        self.enter(f"cp {token} old.token")
        self.follow(text)
        curl = f"curl -fsS --cacert {authority}"
        soon(lambda: "<html" in self.laptop.run(f"{curl} -L --connect-to ::db1.example: https://trine.example:9000/console"))
        assert "<html" in self.laptop.run(f"{curl} -L {url}")
        self.enter(f"trine cert node other --host unrelated.test --authority {OPERATOR}/authority.pem")
        self.laptop.run(f"openssl verify -CAfile {authority} other.pem", "permitted subtree violation")
        queues = f"{curl} {url.removesuffix('/console')}/v1/queue/list -d '{{}}'"
        assert "shop.mail" in self.laptop.run(f"{queues} --oauth2-bearer $(cat {token})")
        self.laptop.run(f"{queues} --oauth2-bearer $(cat old.token)", "error: 40")
        self.laptop.run(queues, "403")

    def rehearse_a_restore(self, text: str) -> None:
        assert "a node serves it" in self.follow(text)[-1]
        self.laptop.run(". ./variables; trine restore --rehearse $BACKUPS", "--identity")

    def alerts(self, text: str) -> None:
        rules = {rule["name"]: rule for group in self.prometheus("rules")["groups"] for rule in group["rules"]}
        for line in text.splitlines():
            for name in re.findall(r"`(Trine\w+)`", line):
                assert rules[name]["labels"]["severity"] == ("critical" if line.startswith("|") else "warning"), name

    def add_a_node(self, text: str) -> None:
        # The doctor would report a node without replicas.
        self.follow(text)
        self.nodes.append(self.machines["db4"])
        soon(self.check_scrapes)
        self.check_job()

    def replace_a_dead_machine(self, text: str) -> None:
        self.enter("trine queue push shop.orders survives; touch .ssh/known_hosts")
        dead = self.machines["db3"]
        dead.run("systemctl disable trine; systemctl kill --signal KILL trine; systemctl stop trine")
        dead.run("rm -r /var/lib/trine* /etc/trine/*.{toml,pem} /etc/systemd/system/trine.service; systemctl daemon-reload")
        self.follow(text)
        assert "survives" in self.enter("trine queue pull shop.orders --ack --endpoints db3.example:4101")
        soon(self.check_scrapes)
        self.check_job()

    def renew_the_certificates(self, text: str) -> None:
        # A CA must not repeat a serial number (RFC 5280, 4.1.2.2).
        serials = "for file in {}; do openssl x509 -noout -serial -in $file; done"
        generated = serials.format("$(ls trine-cluster/*/*.pem | grep -v authority)")
        old = set(self.enter(generated).split())
        processes = [node.run("systemctl show trine -P MainPID") for node in self.nodes]
        flags = f"--verify --json --clients 4 --rate 50 --shares queue=1,lock=1,cache=2 --duration {LOAD_S}"
        load = self.laptop.start(f". {OPERATOR}/env; trine-loadgen mixed {flags} 2>load.log")
        soon(lambda: self.laptop.run("cat load.log; grep -q ' done, ' load.log"))
        self.follow(text)
        soon(self.check_handshakes)
        assert load.poll() is None, "the load ended before the renewal"
        new = set(self.enter(generated).split())
        installed = {self.enter(serials.format(f"{OPERATOR}/operator.pem"))}
        for machine in [*self.nodes, self.app, self.ops]:
            installed.update(machine.run(serials.format("/etc/trine*/*.pem")).split())
        assert installed == new and not new & old, (old, new, installed)
        self.check_job()
        soon(self.check_scrapes)
        report = json.loads(load.communicate()[0])
        assert load.returncode == 0 and not any(report["checks"].values()) and report["notes"]["grants"] > 20, report
        assert all(counts["failed"] == counts["unknown"] == 0 for counts in report["operations"].values()), report
        assert processes == [node.run("systemctl show trine -P MainPID") for node in self.nodes]

    def check_handshakes(self) -> None:
        for number, node in enumerate(self.nodes, 1):
            wanted = self.enter(f"openssl x509 -in trine-cluster/node{number}/node.pem")
            for port in (4101, 4201, 9000):
                shown = self.enter(f"openssl s_client -connect {node.name}.example:{port} -cert $TRINE_TLS_DIR || true")
                assert wanted in shown, shown

    def restore_a_backup(self, text: str) -> None:
        self.enter("trine queue push shop.orders kept; trine cache put shop.colour red")
        self.ops.run("systemctl start trine-backup")
        self.enter("trine queue pull shop.orders --ack; trine cache put shop.colour green")
        self.follow(text)
        assert "kept" in self.enter("trine queue pull shop.orders --ack")
        assert self.enter("trine cache get shop.colour") == "red"
        assert not self.enter("find trine-cluster -name data")
        self.check_job()
        soon(self.check_scrapes)
        self.check_secrets()
        # The directory now has the backups of two clusters.
        self.rehearse_a_restore(SECTIONS["Rehearse a restore"])


def main() -> None:
    if len(sys.argv) != 3:
        sys.exit(__doc__)
    programs, debian = (Path(word).resolve() for word in sys.argv[1:])
    bootstrap(debian)
    machines = boot(isolate(debian.parent), debian, programs)
    try:
        Guards(machines["laptop"], machines["db4"]).check_all()
        walkthrough = Walkthrough(machines)
        for heading, text in SECTIONS.items():
            print(f"## {heading}")
            getattr(walkthrough, heading.lower().replace(" ", "_"))(text)
    except Exception:
        for machine in machines.values():
            print(machine.run("sudo journalctl --quiet --lines 15 --unit 'trine*' --unit shop-worker"))
        raise
    print("passed")


if __name__ == "__main__":
    main()
