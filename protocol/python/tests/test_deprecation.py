"""The in-memory cluster of `trine.testing` warns those who use it, and nobody else."""

from __future__ import annotations

import linecache
import subprocess
import sys
import unittest
import warnings
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager

import trine
import trine.testing


def python(*arguments: str) -> subprocess.CompletedProcess[str]:
    return subprocess.run([sys.executable, "-B", *arguments], capture_output=True, text=True, check=False)


class Deprecation(unittest.TestCase):
    @contextmanager
    def warns_once_at(self, source: str) -> Iterator[None]:
        """Checks that the body gives one warning, for a line of this file that contains `source`."""
        with warnings.catch_warnings(record=True) as caught:
            warnings.simplefilter("ignore")
            warnings.filterwarnings("always", "trine.testing is deprecated")
            yield
        (warning,) = caught
        self.assertIs(warning.category, DeprecationWarning)
        self.assertIn("`trine_node`", str(warning.message))
        self.assertEqual(warning.filename, __file__)
        self.assertIn(source, linecache.getline(warning.filename, warning.lineno))

    def test_each_way_to_create_a_cluster_warns_at_the_line_of_its_caller(self) -> None:
        with self.warns_once_at("testing.connect()"):
            trine.testing.connect()
        with self.warns_once_at("testing.Testing()"):
            trine.testing.Testing()
        with self.warns_once_at("testing.Memory()"):
            trine.testing.Memory()
        with self.warns_once_at("testing.job()"):
            trine.testing.job()

    def test_use_warns_at_the_line_that_enters_it(self) -> None:
        t = trine.connect("127.0.0.1:1")  # It never connects.
        with self.warns_once_at("testing.use(t)"), trine.testing.use(t):
            pass
        with self.warns_once_at("enter_context"), ExitStack() as stack:
            stack.enter_context(trine.testing.use(t))

    def test_an_import_does_not_warn(self) -> None:
        ended = python("-W", "error", "-c", "import trine.fixture, trine.sync, trine.testing, trine.worker")
        self.assertEqual((ended.returncode, ended.stderr), (0, ""))

    def test_the_filter_of_the_manual_works_where_warnings_are_errors(self) -> None:
        program = "import trine.testing; trine.testing.connect()"
        refused = python("-W", "error", "-c", program)
        self.assertEqual(refused.returncode, 1)
        self.assertIn("DeprecationWarning: trine.testing is deprecated", refused.stderr)

        ignored = python("-W", "error", "-W", "ignore:trine.testing is deprecated", "-c", program)
        self.assertEqual((ignored.returncode, ignored.stderr), (0, ""))
