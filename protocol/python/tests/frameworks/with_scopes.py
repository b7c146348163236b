"""Interruptions of Django's `cache.lock`, and of greenlets."""

from __future__ import annotations

import asyncio
import importlib
import subprocess
import sys
from types import FrameType
from unittest.mock import patch

from trine._runtime.green import greenlet_id, patched
from trine._runtime.portal import PORTAL
from trine.django import TrineCache
from trine.django.lock import CacheLock, LockError

from ..cluster import ADDRESSES, needs_nodes
from ..interruptions import Interrupting, Interruption, block, managers

UNDER_GEVENT = "import gevent.monkey; gevent.monkey.patch_all(); import unittest; unittest.main(None)"


@needs_nodes
class Django(Interrupting):
    def test_a_lock_without_a_timeout_is_free_after_an_interruption(self) -> None:
        cache = TrineCache(ADDRESSES, {"OPTIONS": {"prefix": f"{self.tag}key"}})
        with patch("trine._leases.scope.CHECK_S", 0.05):
            self.interrupt_each("django", cache.lock, block)
        self.assert_ends(self.held)

    def test_a_second_interruption_does_not_prevent_the_clean_up(self) -> None:
        lock = TrineCache(ADDRESSES, {"OPTIONS": {"prefix": f"{self.tag}key"}}).lock("twice")
        take = lock._take

        async def cancelled(stored: bytes) -> bool:
            await take(stored)
            raise asyncio.CancelledError

        with patch.object(lock, "_take", cancelled), patch.object(PORTAL, "finish", side_effect=Interruption):
            self.assertRaises(Interruption, block, lock)
        self.assert_ends(self.held)

    def test_a_block_obeys_an_acquire_or_release_that_the_program_has_replaced(self) -> None:
        cache = TrineCache(ADDRESSES, {"OPTIONS": {"prefix": f"{self.tag}key"}})
        kept, interrupted = cache.lock("kept"), cache.lock("interrupted")
        with self.subTest("acquire"), patch.object(CacheLock, "acquire", return_value=False):
            self.assertRaises(LockError, block, kept)
        with patch("trine._leases.scope.CHECK_S", 0.001), patch.object(kept, "release"), patch.object(interrupted, "_token", side_effect=Interruption):
            block(kept)
            self.assertRaises(Interruption, block, interrupted)
        self.assertTrue(cache.lock("interrupted").acquire(blocking_timeout=20))
        self.assertTrue(kept.owned())
        with patch.object(CacheLock, "__enter__", autospec=True), patch.object(CacheLock, "__exit__", autospec=True) as end:
            block(kept)
        end.assert_called_once()


@needs_nodes
class Greenlets(Interrupting):
    def is_traced(self, frame: FrameType) -> bool:
        return greenlet_id() == self.greenlet and frame.f_globals.get("__name__", "").startswith(("trine", "tests"))

    def test_nothing_is_held_after_an_interruption_or_a_timeout(self) -> None:
        if not patched():
            ended = subprocess.run([sys.executable, "-B", "-c", UNDER_GEVENT, self.id()], stderr=subprocess.PIPE, text=True, check=False)
            self.assertEqual(ended.returncode, 0, ended.stderr)
            return
        gevent, lock = importlib.import_module("gevent"), managers(self.t, self.tag)["lock"]
        self.greenlet = greenlet_id()
        self.interrupt_each("greenlet", lock, block)
        for number in range(30):
            with gevent.Timeout(number / 5000, False):
                block(self.t.lock(f"{self.tag}timeout-{number}"))
        self.assert_ends(self.held)
