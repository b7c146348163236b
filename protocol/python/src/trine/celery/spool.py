"""Files on the worker's machine, for the postponed writes that the cluster has no room for at all.

Memory would not do: Celery replaces and kills the processes of its pool, and a process that waited for room would drain no backlog.
"""

from __future__ import annotations

import hashlib
import os
import secrets
import tempfile
import time
from pathlib import Path

from .url import Url


class Spool:
    """The workers of one user and cluster share it, so each takes over what another has left."""

    def __init__(self, url: Url, queue: str) -> None:
        endpoints = url.endpoints or os.environ.get("TRINE_ENDPOINTS", "")
        self._user = os.getuid() if hasattr(os, "getuid") else 0
        self._name = hashlib.sha256(repr((self._user, sorted(endpoints.split(",")), queue)).encode()).hexdigest()[:16]

    @property
    def folder(self) -> Path:
        """Raises `FileNotFoundError` on a machine without a writable temporary folder."""
        return Path(tempfile.gettempdir(), f"trine-celery-{self._name}")

    def add(self, record: bytes) -> None:
        self.folder.mkdir(mode=0o700, exist_ok=True)
        self._check_owner()
        draft = self.folder / f"{time.time_ns()}-{secrets.token_hex(8)}.draft"
        try:
            with draft.open("wb") as file:
                file.write(record)
                file.flush()
                os.fsync(file.fileno())
            draft.rename(draft.with_suffix(".json"))
        finally:
            draft.unlink(missing_ok=True)

    def files(self) -> list[Path]:
        """The oldest first."""
        try:
            self._check_owner()
        except OSError:
            return []
        return sorted(self.folder.glob("*.json"))

    def _check_owner(self) -> None:
        """Whoever can write to the folder can send tasks."""
        if self.folder.lstat().st_uid != self._user:
            raise PermissionError(f"{self.folder} belongs to another user: remove it, or set TMPDIR")
