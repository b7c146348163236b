"""A Postgres in a temporary folder, which listens only on a socket there.

    python -m tests.outbox.postgres pytest examples    # runs a module with PGHOST and PGUSER
"""

from __future__ import annotations

import glob
import os
import shutil
import signal
import subprocess
import sys
import tempfile
import time
import uuid
from contextlib import closing, suppress
from pathlib import Path
from typing import Any

import psycopg

START_S = 120.0


def _program(name: str) -> str:
    """Debian keeps the server's programs out of the path."""
    found = shutil.which(name, path=os.pathsep.join([*os.get_exec_path(), *sorted(glob.glob("/usr/lib/postgresql/*/bin"), reverse=True)]))
    assert found, f"no program {name}: install Postgres"
    return found


class Postgres:
    def __init__(self, *settings: str) -> None:
        self.folder, self._settings = tempfile.mkdtemp(prefix="trine-pg-"), settings
        self._as: dict[str, Any] = {"cwd": self.folder}
        if os.geteuid() == 0:  # Postgres refuses to run as root.
            shutil.chown(self.folder, "nobody")
            self._as["user"] = "nobody"
        initdb = [_program("initdb"), "--no-sync", "--username=test", "--auth=trust", "--encoding=UTF8", "--locale=C", "data"]
        subprocess.run(initdb, check=True, stdout=subprocess.DEVNULL, **self._as)
        self.start()

    def url(self, database: str = "postgres", user: str = "test") -> str:
        return f"postgresql://{user}@/{database}?host={self.folder}"

    def start(self) -> None:
        command = [_program("postgres"), "-D", "data", "-k", self.folder, "-h", "", *(f"--{setting}" for setting in self._settings)]
        log, until = Path(self.folder, "log"), time.monotonic() + START_S
        while time.monotonic() < until:
            with log.open("ab") as file:
                self._process = subprocess.Popen(command, stdin=subprocess.DEVNULL, stdout=file, stderr=file, **self._as)
            # It ends at once while a process of the killed server still has the shared memory.
            while self._process.poll() is None and time.monotonic() < until:
                with suppress(psycopg.OperationalError):
                    return psycopg.connect(self.url()).close()
                time.sleep(0.05)
        raise AssertionError(f"Postgres does not start: {log.read_text()[-2000:]}")

    def new_database(self, schema: str) -> str:
        name = f"test_{uuid.uuid4().hex[:12]}"
        with psycopg.connect(self.url(), autocommit=True) as connection:
            connection.execute(f"CREATE DATABASE {name}")
        with psycopg.connect(self.url(name)) as connection:
            connection.execute(schema)
        return name

    def kill(self) -> None:
        with psycopg.connect(self.url()) as connection:
            children = [row[0] for row in connection.execute("SELECT pid FROM pg_stat_activity")]
            for process in (self._process.pid, *children):
                with suppress(ProcessLookupError):
                    os.kill(process, signal.SIGKILL)
            connection.close()
        self._process.wait()

    def close(self) -> None:
        self._process.send_signal(signal.SIGQUIT)
        self._process.wait()
        shutil.rmtree(self.folder)


if __name__ == "__main__":
    with closing(Postgres("fsync=off")) as server:
        sys.exit(subprocess.call([sys.executable, "-m", *sys.argv[1:]], env=os.environ | {"PGHOST": server.folder, "PGUSER": "test"}))
