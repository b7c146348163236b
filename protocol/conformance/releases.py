"""Builds the drivers of another checkout, such as a release, for the benchmarks to compare with."""

from __future__ import annotations

import shutil
from pathlib import Path

from drivers import ROOT, build, builds_of

# The drivers of 0.3 take only one queue, and cannot leave a setting to the library. Each patch has a file, its old text and the new one.
PATCHES = [
    (
        "go/driver/worker.go",
        "worker := trine.NewWorker(client, trine.WorkerConfig{Concurrency: places,",
        """queues := map[string]int{}
        for name := range strings.SplitSeq(queue, ",") { queues[name] = places }
        worker := trine.NewWorker(client, trine.WorkerConfig{Queues: queues,""",
    ),
    ("go/driver/worker.go", '"strconv"\n\t"syscall"', '"strconv"\n\t"strings"\n\t"syscall"'),
    (
        "typescript/driver/driver.mjs",
        "{ concurrency: Number(concurrency), grace: Number(grace) }",
        '{ queues: queue.split(","), concurrency: Number(concurrency) || undefined, grace: Number(grace) || undefined }',
    ),
    (
        "python/driver/driver.py",
        'flags = ["--concurrency", concurrency, "--grace", str(int(grace_ms) / 1000), "--log-level", "warning"]',
        """queues = sys.argv[2].split(",")
    os.environ["DRIVER_QUEUE"] = queues[0]
    settings = {"concurrency": int(concurrency), "grace": int(grace_ms) / 1000, "log-level": "warning"}
    flags = [f"--{name}={value}" for name, value in settings.items() if value] + [f"--queue={queue}" for queue in queues]""",
    ),
]


def before(language: str) -> str:
    """The name of a language's program from the other checkout."""
    return f"{language}-before"


async def build_from(checkout: Path, languages: list[str], folder: Path) -> dict[str, Path]:
    """The programs of those languages that have a driver in the checkout."""
    # The builds look for their compilers in `target`. A copy can share ours, and leaves the checkout as it is.
    copy = folder / "checkout"
    shutil.copytree(checkout / "protocol", copy / "protocol")
    (copy / "target").symlink_to(ROOT / "target")
    for entry in checkout.absolute().iterdir():
        if entry.name not in ("protocol", "target"):
            (copy / entry.name).symlink_to(entry)
    builds = builds_of(copy)
    assert builds, f"{checkout} has no drivers"
    for name, old, new in PATCHES:
        file = copy / "protocol" / name
        file.write_text(file.read_text().replace(old, new))
    programs = await build([language for language in languages if language in builds], folder, "fast", builds=builds)
    return {before(language): program for language, program in programs.items()}
