#!/usr/bin/env python3
"""Tells the machine's stalls from Trine's: runs a steady load, and beside it a bare loop that syncs and sleeps.

    PYTHONPATH=protocol/python/src python3 loadgen/stalls.py target/release/trine target/release/trine-loadgen

A stall of the bare loop is the machine's. With --data-dir /dev/shm no disk takes part. Linux only.
"""

from __future__ import annotations

import argparse
import json
import os
import subprocess
import tempfile
import time
from pathlib import Path

from growth import Row, running

PAUSE_S = 0.002
LOAD = "queue --clients 64 --rate 800 --json --quiet"


def stolen_s() -> float:
    """The time for which the host has kept the CPUs from this machine."""
    return int(Path("/proc/stat").read_text().split()[8]) / os.sysconf("SC_CLK_TCK")


def bare_loop(folder: str, load: subprocess.Popen[bytes]) -> list[float]:
    """For each turn, the seconds that it took beyond its pause."""
    took = []
    with tempfile.TemporaryFile(dir=folder) as file:
        while load.poll() is None:
            begun = time.perf_counter()
            os.pwrite(file.fileno(), bytes(320), 0)
            os.fdatasync(file.fileno())
            time.sleep(PAUSE_S)
            took.append(time.perf_counter() - begun - PAUSE_S)
    return sorted(took)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("trine")
    parser.add_argument("loadgen")
    parser.add_argument("--data-dir", help="by default that of temporary files")
    parser.add_argument("--seconds", type=int, default=30)
    arguments = parser.parse_args()
    with tempfile.TemporaryDirectory(dir=arguments.data_dir) as folder, running(arguments.trine, folder, 300, Row("")) as nodes:
        command = [arguments.loadgen, *LOAD.split(), "--endpoints", nodes.endpoints, "--duration", str(arguments.seconds)]
        before = stolen_s()
        with subprocess.Popen(command, stdout=subprocess.PIPE) as load:
            bare = bare_loop(folder, load)
            ack = json.loads(load.communicate()[0])["operations"]["ack"]
        stolen = stolen_s() - before
    print("| ms | median | 99th percentile | longest |\n| --- | --- | --- | --- |")
    print(f"| an acknowledgement | {ack['p50_us'] / 1e3:.2f} | {ack['p99_us'] / 1e3:.1f} | {ack['max_us'] / 1e3:.0f} |")
    print(f"| the bare loop | {1e3 * bare[len(bare) // 2]:.2f} | {1e3 * bare[len(bare) * 99 // 100]:.1f} | {1e3 * bare[-1]:.0f} |")
    print(f"\nThe host has taken {stolen:.1f} s of the CPUs.")


if __name__ == "__main__":
    main()
