#!/usr/bin/env python3
"""A soak: three nodes with TLS under a verified load, with kills, exchanged certificates, backups and one rehearsal.

    tests/soak.py target/release/trine target/release/trine-loadgen --minutes 60 --port-offset 300

node1 and the scheduler of backups are never killed, so their memory and descriptors show a leak. A fast load first fills
node1's bounded tables, which would otherwise grow for hours and look like one. The exit code is 1 if a check fails, and the
files stay then. A person judges the warnings, which are printed once each.
"""

import argparse
import contextlib
import itertools
import json
import os
import re
import statistics
import subprocess
import sys
import time
from collections import Counter
from collections.abc import Iterator
from pathlib import Path

sys.dont_write_bytecode = True
sys.path.insert(0, str(Path(__file__).parent / "api/sqs"))
from servers import CLIENT, NODES, PATIENCE_S, TIED, Cluster, Json, until

BACKUP_S, KEEP = 60, 5
# No divisor of a minute, so that the kills meet every phase of the backups.
KILL_S, DOWN_S = 47, 5
KILLS_PER_EXCHANGE = 3
# A third more than `RECENT_MAX` in each of three groups. Their entries also go around the ring that holds each log.
FILL_ACQUIRES = 65_536
# Growth from the second quarter of the run to the last that still counts as flat. The first recovers from the fast load.
FLOOR_SLACK_MIB, DESCRIPTORS_SLACK = 2, 4


class Soak(Cluster):
    def __init__(self, trine: str, offset: int) -> None:
        super().__init__(trine, offset)
        self.samples: dict[str, list[tuple[float, int]]] = {}
        self.failed: list[str] = []
        self.kills = self.exchanges = 0

    def more_flags(self, node: int) -> list[str]:
        if not (self.folder / "authority.pem").exists():
            self.command("cert", "authority")
            self.certify()
        return [f"--tls-dir={self.folder}/node{node}.pem", "--tls-peer=demand", "--tls-client=demand", "--memory-mb=64"]

    def environment(self) -> dict[str, str]:
        endpoints = ",".join(self.address(CLIENT, node) for node in NODES)
        return {"PATH": os.environ["PATH"], "TMPDIR": str(self.folder), "TRINE_ENDPOINTS": endpoints, "TRINE_TLS_DIR": "client.pem"}

    def command(self, *words: str) -> str:
        return subprocess.check_output([self.trine, *words], cwd=self.folder, env=self.environment(), text=True, timeout=PATIENCE_S)

    @contextlib.contextmanager
    def background(self, name: str, *words: str) -> Iterator[subprocess.Popen[bytes]]:
        with (self.folder / f"{name}.json").open("w") as out, (self.folder / f"{name}.log").open("w") as log:
            process = subprocess.Popen([*TIED, *words, "--json"], cwd=self.folder, env=self.environment(), stdout=out, stderr=log)
        try:
            yield process
        finally:
            process.kill()
            process.wait()

    def certify(self) -> dict[str, str]:
        """Replaces every certificate. Returns the line with the key of each."""
        keys = {}
        for kind, name in [("client", "client"), *(("node", f"node{node}") for node in NODES)]:
            printed = self.command("cert", kind, name, "--out=new.pem")
            keys[name] = next(line for line in printed.splitlines() if line.startswith("key "))
            (self.folder / "new.pem").replace(self.folder / f"{name}.pem")
        return keys

    def exchange(self) -> None:
        keys = self.certify()
        until("new certificates", lambda: all(keys[f"node{it}"] in self.command("cert", "show", self.address(CLIENT, it)) for it in NODES))
        self.exchanges += 1

    def watch(self, processes: dict[str, subprocess.Popen[bytes]], end: float) -> None:
        """Samples the memory, in MiB, and the open descriptors of each process once a second until `end`."""
        while time.monotonic() < end:
            for name, process in processes.items():
                assert process.poll() is None, f"{name} has ended with {process.returncode}"
                # Pages of the program's file come and go as the kernel likes.
                resident, of_files = map(int, Path(f"/proc/{process.pid}/statm").read_text().split()[1:3])
                sample = (resident - of_files) * os.sysconf("SC_PAGESIZE") / 2**20, len(os.listdir(f"/proc/{process.pid}/fd"))
                self.samples.setdefault(name, []).append(sample)
            time.sleep(1)

    def check(self, holds: bool, figures: str) -> None:
        print("ok    " if holds else "FAILED", figures, flush=True)
        if not holds:
            self.failed.append(figures)

    def metric(self, series: str) -> float | None:
        found = re.search(rf"^{re.escape(series)} (\S+)", until("node1's metrics", lambda: self.rest(1, "/metrics")), re.MULTILINE)
        return float(found[1]) if found else None

    def fill(self, loadgen: str) -> None:
        """Runs the fast load until node1's tables are full. It remembers only its own acquires, so kills drive the clients to it."""
        fast = ["mixed", "--quiet", "--shares=queue=1,lock=3,cache=1", "--names=256", "--clients=4", "--in-flight=16"]
        with self.background("fill", loadgen, *fast, f"--duration={10 * PATIENCE_S}s") as load:
            for node in itertools.cycle((2, 3)):
                if (self.metric('trine_requests_total{command="Acquire",outcome="ok"}') or 0) >= FILL_ACQUIRES:
                    return
                time.sleep(DOWN_S)
                assert load.poll() is None, "the fast load has ended before node1's tables were full"
                self.kill(node)
                time.sleep(DOWN_S)
                self.start()

    def run(self, loadgen: str, seconds: int, rate: int) -> None:
        subprocess.run(["age-keygen", "-o", "key"], cwd=self.folder, check=True, capture_output=True)
        subprocess.run(["age-keygen", "-y", "-o", "public", "key"], cwd=self.folder, check=True)
        # No load delays a message, so a rehearsal can tell this one from the others.
        self.command("queue", "push", "kept", "through the soak", "--delay=7d")
        self.fill(loadgen)
        mixed = ["mixed", "--verify", "--quiet", "--clients=6", f"--rate={rate}", f"--duration={seconds}s"]
        backup = ["backup", "backups", f"--every={BACKUP_S}s", f"--keep={KEEP}", "--recipients-file=public"]
        with self.background("load", loadgen, *mixed) as load, self.background("scheduler", self.trine, *backup) as scheduler:
            watched, begun = {"node1": self.processes[1], "scheduler": scheduler}, time.monotonic()
            moments = range(KILL_S, seconds - 2 * DOWN_S, KILL_S)
            for number, moment in enumerate(moments):
                self.watch(watched, begun + moment)
                assert load.poll() is None or time.monotonic() > begun + seconds, "the load has ended early"
                self.kill(2 + number % 2)
                self.kills += 1
                self.watch(watched, time.monotonic() + DOWN_S)
                self.start()
                if number % KILLS_PER_EXCHANGE == 0:
                    self.exchange()
                    print(f"{moment} s:", *(f"{name} {it[-1][0]:.0f} MiB" for name, it in self.samples.items()), flush=True)
                if number == len(moments) // 2:
                    self.rehearse()
            self.watch(watched, begun + seconds)
            self.judge_load(load.wait(5 * PATIENCE_S))
            scheduler.terminate()
            self.check(scheduler.wait(PATIENCE_S) == 0, f"the scheduler ends with {scheduler.returncode} at SIGTERM")
        self.judge_backups(seconds)
        self.judge_growth()
        self.judge_logs()

    def rehearse(self) -> None:
        report = json.loads(self.command("restore", "--rehearse", "backups", "--identity=key", "--json"))
        counts, left = report["counts"], list(self.folder.glob("trine-rehearsal-*"))
        self.check(counts["delayed"] == 1 and counts["cache_keys"] > 0 and not left, f"rehearsal: {report['took_ms']} ms, {counts}")

    def judge_load(self, code: int) -> None:
        report = json.loads((self.folder / "load.json").read_text())
        faults = f"{self.kills} kills and {self.exchanges} exchanges of all certificates"
        self.check(code == 0 and not any(report["checks"].values()), f"load under {faults}: exit code {code}, {report['checks']}")
        self.check(report["notes"]["grants"] > 0, f"work: {report['notes']}")

    def judge_backups(self, seconds: int) -> None:
        made: list[Json] = [json.loads(line) for line in (self.folder / "scheduler.json").read_text().splitlines()]
        good = [it for it in made if it["status"] == "complete"]
        times = [it["begun_ms"] / 1000 for it in good] + [time.time()]
        gap = max((later - earlier for earlier, later in itertools.pairwise(times)), default=seconds)
        figures = f"backups: {len(good)} complete, {len(made) - len(good)} incomplete, longest gap {gap:.0f} s"
        self.check(gap <= 2 * BACKUP_S and len(good) >= 0.8 * (seconds // BACKUP_S), figures)
        age = self.metric("trine_backup_age_seconds")
        self.check(age is not None and age <= 2 * BACKUP_S, f"node1 knows of a backup that is {age} s old")
        kept = sorted(it for it in (self.folder / "backups").glob("trine-*") if "incomplete" not in it.name)
        read = [json.loads(self.command("backup", "--verify", str(it), "--identity=key", "--json")) for it in kept]
        is_newest = all(it["begun_ms"] >= good[-KEEP:][0]["begun_ms"] for it in read)
        self.check(is_newest and min(KEEP, len(good)) <= len(kept) <= KEEP, f"kept and whole: {[it.stat().st_size for it in kept]} bytes")

    def judge_growth(self) -> None:
        """Memory rises and falls with checkpoints and backups, but a leak raises its floor."""
        for name, samples in self.samples.items():
            quarters = [samples[len(samples) * it // 4 : len(samples) * (it + 1) // 4] for it in range(4)]
            floors = [round(min(mib for mib, _ in part), 1) for part in quarters]
            descriptors = [statistics.median(count for _, count in part) for part in quarters]
            self.check(floors[3] <= floors[1] + FLOOR_SLACK_MIB, f"{name}, lowest anonymous MiB in each quarter: {floors}")
            self.check(descriptors[3] <= descriptors[1] + DESCRIPTORS_SLACK, f"{name}, descriptors in each quarter: {descriptors}")

    def judge_logs(self) -> None:
        lines = [line for log in sorted(self.folder.glob("*.log")) for line in log.read_text().splitlines()]
        warnings = [line for line in lines if re.search(r"\b(WARN|ERROR|panicked)\b|^trine:", line)]
        shapes = [re.sub(r"\w*\d[\w.]*", "N", line) for line in warnings]
        for shape, count in Counter(shapes).most_common():
            print(f"{count:5} x {warnings[shapes.index(shape)]}")
        errors = sum("ERROR" in line or "panicked" in line for line in warnings)
        self.check(errors == 0, f"logs: {len(lines)} lines, {len(set(shapes))} distinct warnings, {errors} errors")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("trine", type=os.path.abspath)
    parser.add_argument("loadgen", type=os.path.abspath)
    parser.add_argument("--minutes", type=float, default=60)
    parser.add_argument("--port-offset", type=int, default=300)
    parser.add_argument("--rate", type=int, default=50, help="rounds of the load in a second")
    arguments = parser.parse_args()
    if arguments.minutes < 1:
        parser.error("--minutes must be 1 or more, to leave time for a kill")
    soak = Soak(arguments.trine, arguments.port_offset)
    with soak.running():
        print(f"the files are in {soak.folder}", flush=True)
        soak.run(arguments.loadgen, round(arguments.minutes * 60), arguments.rate)
        assert not soak.failed, soak.failed


if __name__ == "__main__":
    main()
