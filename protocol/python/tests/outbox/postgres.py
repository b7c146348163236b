"""A Postgres in a temporary folder, which listens only on a socket there. `Replicated` adds a standby, and `PgBouncer` a pooler.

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
from collections.abc import Callable
from contextlib import closing, suppress
from pathlib import Path
from typing import Any

import psycopg

START_S = 120.0


def _program(name: str) -> str:
    """Debian keeps the server's programs out of the path."""
    found = shutil.which(name, path=os.pathsep.join([*os.get_exec_path(), "/usr/sbin", *sorted(glob.glob("/usr/lib/postgresql/*/bin"), reverse=True)]))
    assert found, f"no program {name}: install Postgres and PgBouncer"
    return found


def _new_folder() -> tuple[str, dict[str, Any]]:
    """Also returns the arguments of a process that works there."""
    folder = tempfile.mkdtemp(prefix="trine-pg-")
    if os.geteuid() != 0:
        return folder, {"cwd": folder}
    shutil.chown(folder, "nobody")  # Postgres refuses to run as root.
    return folder, {"cwd": folder, "user": "nobody"}


def _until(what: str, condition: Callable[[], object]) -> None:
    end = time.monotonic() + START_S
    while not condition():
        assert time.monotonic() < end, f"waited in vain until {what}"
        time.sleep(0.01)


class Postgres:
    def __init__(self, *settings: str, standby_of: Postgres | None = None) -> None:
        self._settings = settings
        self.folder, self._as = _new_folder()
        if standby_of:
            create = [_program("pg_basebackup"), "--no-sync", "--no-manifest", "--checkpoint=fast", "--write-recovery-conf", "-d", standby_of.url(), "-D"]
        else:
            create = [_program("initdb"), "--no-sync", "--username=test", "--auth=trust", "--encoding=UTF8", "--locale=C"]
        subprocess.run([*create, "data"], check=True, stdout=subprocess.DEVNULL, **self._as)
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

    def ask(self, sql: str) -> Any:
        """The first value of the result, if there is one."""
        with psycopg.connect(self.url(), autocommit=True) as connection:
            cursor = connection.execute(sql)
            row = cursor.fetchone() if cursor.description else None
        return row[0] if row else None

    def configure(self, setting: str, value: str) -> None:
        self.ask(f"ALTER SYSTEM SET {setting} = '{value}'")
        self.ask("SELECT pg_reload_conf()")
        _until(f"{setting} has changed", lambda: self.ask(f"SHOW {setting}") == value)

    def new_database(self, schema: str, encoding: str = "UTF8") -> str:
        name = f"test_{uuid.uuid4().hex[:12]}"
        self.ask(f"CREATE DATABASE {name} TEMPLATE template0 ENCODING '{encoding}'")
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


class Replicated:
    """A primary and a streaming standby, for one failover. The methods block, so async code calls them in a thread.

        with closing(Replicated("fsync=off")) as pair:
            url = pair.url(pair.primary.new_database(schema))
            pair.cut_off_standby()    # optional: the failover loses whatever commits from here on
            pair.fail_over()

    With `synchronous`, a commit waits for the standby, so a failover loses none that was acknowledged.
    """

    def __init__(self, *settings: str, synchronous: bool = False) -> None:
        self.primary = Postgres(*settings)
        try:
            self.standby = Postgres(*settings, standby_of=self.primary)
        except BaseException:
            self.primary.close()
            raise
        if synchronous:
            self.primary.configure("synchronous_standby_names", "*")
            _until("commits wait for the standby", lambda: self.primary.ask("SELECT sync_state = 'sync' FROM pg_stat_replication"))

    def url(self, database: str = "postgres") -> str:
        """Leads to whichever server takes writes."""
        return f"{self.primary.url(database)},{self.standby.folder}&target_session_attrs=read-write"

    def catch_up(self) -> None:
        position = self.primary.ask("SELECT pg_current_wal_flush_lsn()")
        _until("the standby has caught up", lambda: self.standby.ask(f"SELECT pg_last_wal_replay_lsn() >= '{position}'"))

    def cut_off_standby(self) -> None:
        """The standby gets all that has committed so far, and nothing after this call."""
        self.catch_up()
        self.standby.configure("primary_conninfo", "")
        _until("the standby has left", lambda: not self.primary.ask("SELECT count(*) FROM pg_stat_replication"))

    def fail_over(self) -> None:
        """Kills the primary, and promotes the standby."""
        self.primary.kill()
        self.promote()

    def promote(self) -> None:
        assert self.standby.ask(f"SELECT pg_promote(true, {START_S:.0f})")

    def close(self) -> None:
        self.standby.close()
        self.primary.close()


class PgBouncer:
    """In transaction mode, with one session for each database, so that whatever one client leaves there reaches the next."""

    def __init__(self, server: Postgres) -> None:
        self.folder, run_as = _new_folder()
        lines = ["[databases]", f"* = host={server.folder} user=test", "[pgbouncer]", f"unix_socket_dir = {self.folder}", "listen_port = 5432"]
        lines += ["auth_type = any", "pool_mode = transaction", "default_pool_size = 1"]
        Path(self.folder, "pool.ini").write_text("\n".join(lines))
        self.process = subprocess.Popen([_program("pgbouncer"), "--quiet", "pool.ini"], stdin=subprocess.DEVNULL, **run_as)
        _until("PgBouncer listens", lambda: psycopg.pq.PGconn.ping(self.url("postgres").encode()) == psycopg.pq.Ping.OK)

    def url(self, database: str) -> str:
        return f"postgresql://test@/{database}?host={self.folder}"

    def close(self) -> None:
        self.process.kill()
        self.process.wait()
        shutil.rmtree(self.folder)


if __name__ == "__main__":
    with closing(Postgres("fsync=off")) as server:
        sys.exit(subprocess.call([sys.executable, "-m", *sys.argv[1:]], env=os.environ | {"PGHOST": server.folder, "PGUSER": "test"}))
