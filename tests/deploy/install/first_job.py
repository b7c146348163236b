"""Installs the wheels, starts a cluster and a worker, and gets the result of a task, all within a minute.

container.sh runs this as the first process of a container, so the nodes and the worker end with it.
"""

import os
import signal
import subprocess
import sys
import time
from pathlib import Path

LIMIT_S = 60
APP = """
import trine

t = trine.connect(deadline=60)

@t.task(keep=60)
async def greet(name: str) -> str:
    return f"hello {name}"
"""
SEND = """
import asyncio
from app import greet, t

async def main():
    async with t:
        job = await greet.send("Ada")
        print(await greet.result(job, timeout=None))

asyncio.run(main())
"""


def main() -> None:
    started = time.monotonic()
    signal.signal(signal.SIGALRM, lambda *_: sys.exit(f"no result after {LIMIT_S} s"))
    signal.alarm(LIMIT_S)

    def report(step: str) -> None:
        print(f"{time.monotonic() - started:4.1f} s: {step}")

    subprocess.run([sys.executable, "-m", "venv", "venv"], check=True)
    os.environ["PATH"] = str(Path("venv/bin").absolute())
    subprocess.run(["pip", "install", "--quiet", "--no-cache-dir", "--no-index", "--find-links", "/wheels", "trine[server]"], check=True)
    report(f"installed, on {os.confstr('CS_GNU_LIBC_VERSION')}")

    up = subprocess.Popen(["trine", "up"])
    while subprocess.run(["trine", "health"], capture_output=True, check=False).returncode != 0:
        assert up.poll() is None, "`trine up` has ended"
        time.sleep(0.1)
    report("three nodes are ready")

    Path("app.py").write_text(APP)
    subprocess.Popen(["trine-worker", "app:t"])
    result = subprocess.check_output(["python", "-c", SEND], text=True)
    assert result == "hello Ada\n", result
    report("the task has returned its result")


if __name__ == "__main__":
    main()
