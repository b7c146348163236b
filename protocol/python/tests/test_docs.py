"""The examples of the pages on Python run in their order, without a server."""

from __future__ import annotations

import ast
import contextlib
import inspect
import io
import re
import runpy
import types
import unittest
from pathlib import Path
from unittest.mock import patch

import trine.sync
import trine.testing
from trine.worker.command import make_parser
from trine.worker.metrics import FAMILIES, PREFIX

ROOT = Path(__file__).resolve().parents[3]
PAGE = ROOT / "docs/clients/python.md"


@unittest.skipUnless(PAGE.exists(), "this is the package without its repository")
class Examples(unittest.IsolatedAsyncioTestCase):
    async def run_page(self, page: Path) -> str:
        """Returns what the examples print."""
        blocks = re.findall(r"^```python\n(.*?)^```", page.read_text(encoding="utf-8"), re.MULTILINE | re.DOTALL)
        self.assertGreater(len(blocks), 5)
        names: dict[str, object] = {"__name__": "app"}
        printed = io.StringIO()
        in_memory = patch("trine.connect", trine.testing.connect), patch("trine.sync.connect", lambda: trine.sync.Trine(trine.testing.connect()))
        with in_memory[0], in_memory[1], contextlib.redirect_stdout(printed):
            for number, block in enumerate(blocks):
                with self.subTest(block):
                    # Annotations stay objects, as in a program without the line of this file's `__future__`.
                    code = compile(block, f"example-{number}", "exec", ast.PyCF_ALLOW_TOP_LEVEL_AWAIT, dont_inherit=True)
                    ended = types.FunctionType(code, names)()
                    if inspect.isawaitable(ended):
                        await ended
        return printed.getvalue()

    async def test_those_of_the_introduction_run(self) -> None:
        self.assertIn('{"order":18}\norder 17\n', await self.run_page(PAGE))

    async def test_those_for_users_of_celery_run(self) -> None:
        self.assertRegex(await self.run_page(ROOT / "docs/start/from-celery.md"), r"^5\n\d+ no such customer\n$")

    async def test_those_on_jobs_run(self) -> None:
        self.assertRegex(await self.run_page(PAGE.with_name("python-jobs.md")), r"(?s)cancelled\n.*key 'example.org' is held.*\ndigest:7 search True 0\n$")

    def test_the_reference_is_that_of_the_docstrings(self) -> None:
        reference = runpy.run_path(str(ROOT / "protocol/python/reference.py"))
        page = reference["PAGE"].read_text(encoding="utf-8")
        self.assertEqual(page, reference["page"](), "run reference.py")
        for name in trine.__all__:
            if inspect.isclass(kind := getattr(trine, name)) and not issubclass(kind, BaseException):
                self.assertIn(f"## {name}\n", page)

    def test_the_page_has_each_flag_and_metric_of_the_worker(self) -> None:
        page = PAGE.with_name("python-worker.md").read_text(encoding="utf-8")
        for block in re.findall(r"^```python\n(.*?)^```", page, re.MULTILINE | re.DOTALL):
            if "sentry_sdk" not in block:  # `with_sentry` runs that one.
                exec(block, {})  # noqa: S102
        names = [*re.findall(r"--[a-z-]+", make_parser().format_usage()), *(PREFIX + family for family in FAMILIES)]
        self.assertEqual([name for name in names if f"`{name}" not in page], [])

    def test_the_version_is_that_of_the_nodes(self) -> None:
        version = re.compile(r'^version = "(.*)"$', re.MULTILINE)
        of_the_nodes = version.search((ROOT / "Cargo.toml").read_text(encoding="utf-8"))
        of_the_package = version.search((ROOT / "protocol/python/pyproject.toml").read_text(encoding="utf-8"))
        assert of_the_nodes and of_the_package
        self.assertEqual(of_the_package[1], of_the_nodes[1])


if __name__ == "__main__":
    unittest.main()
