"""The examples of the pages on Python run in their order, each page on an empty node. Every Python example of the manual has a test."""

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

import trine.fixture
import trine.sync
from trine.worker.metrics import FAMILIES, PREFIX

from .cluster import BINARY, needs_binary

ROOT = Path(__file__).resolve().parents[3]
PAGE = ROOT / "docs/clients/python.md"
BLOCK = re.compile(r"^(?: *<!-- (not run|file): [^\n]+ -->\n)? *```py\w*\n(.*?)^ *```", re.MULTILINE | re.DOTALL)
# The pages whose examples run as one program, and a pattern for what it prints.
PRINTED = {
    "docs/clients/python.md": r"^$",
    "docs/examples/python.md": r'\{"order":18\}\norder 17\n',
    "docs/reference/transactions.md": r"^b'1'\n$",
    "docs/start/from-celery.md": r"^$",
}
# In outbox/on_command.py.
FIRST_BLOCK_RUNS = {"docs/guides/outbox.md"}
# fixture/test_guides.py makes sure that each guide has a test.
ALL_BLOCKS_RUN = {*PRINTED, *(f"docs/guides/{page.name}" for page in ROOT.glob("docs/guides/*.md"))} - FIRST_BLOCK_RUNS


def examples(page: str) -> list[str]:
    return [block for mark, block in BLOCK.findall(page) if mark != "not run"]


def untested(name: str, page: str) -> list[str]:
    """The Python blocks that have neither a test nor a reason to lack one."""
    if name in ALL_BLOCKS_RUN:
        return []
    # tests/rules/docs/follow.py saves a page's files only if it has commands to run.
    has_commands = re.search(r"^(?!<!-- not run).*\n```console\n", page, re.MULTILINE)
    accepted = {"not run", "file"} if has_commands else {"not run"}
    blocks = BLOCK.findall(page)[1 if name in FIRST_BLOCK_RUNS else 0 :]
    return [block for mark, block in blocks if mark not in accepted]


@unittest.skipUnless(PAGE.exists(), "this is the package without its repository")
class Examples(unittest.IsolatedAsyncioTestCase):
    async def run_page(self, page: Path) -> str:
        """Returns what the examples print."""
        blocks = examples(page.read_text(encoding="utf-8"))
        self.assertTrue(blocks)
        names: dict[str, object] = {"__name__": "app"}
        printed = io.StringIO()
        with contextlib.closing(trine.fixture.Node(BINARY)), contextlib.redirect_stdout(printed):
            for number, block in enumerate(blocks):
                with self.subTest(block):
                    # Annotations stay objects, as in a program without the line of this file's `__future__`.
                    code = compile(block, f"example-{number}", "exec", ast.PyCF_ALLOW_TOP_LEVEL_AWAIT, dont_inherit=True)
                    ended = types.FunctionType(code, names)()
                    if inspect.isawaitable(ended):
                        await ended
        return printed.getvalue()

    @needs_binary
    async def test_they_run(self) -> None:
        for name, printed in PRINTED.items():
            with self.subTest(name):
                self.assertRegex(await self.run_page(ROOT / name), printed)

    def test_each_has_a_test_or_a_reason(self) -> None:
        for path in [ROOT / "README.md", *ROOT.glob("docs/**/*.md")]:
            if not (name := path.relative_to(ROOT).as_posix()).startswith("docs/internals/"):
                with self.subTest(name):
                    advice = "add the page to PRINTED, run the block as a `<!-- file: NAME -->`, or mark it `<!-- not run: REASON -->`"
                    self.assertEqual(untested(name, path.read_text(encoding="utf-8")), [], advice)

    def test_one_without_a_test_is_found(self) -> None:
        block, command = "```python\npass\n```\n", "```console\n$ python3 a.py\n```\n"
        file, skip = "<!-- file: a.py -->\n" + block, "<!-- not run: needs Redis -->\n"
        for page in (block, block + command, file, file + skip + command, "<!-- not run: -->\n" + block):
            self.assertEqual(untested("docs/new.md", page), ["pass\n"], page)
        self.assertEqual(untested("docs/guides/outbox.md", block + block), ["pass\n"])
        self.assertEqual(untested("docs/new.md", skip + block + file + command), [])

    def test_the_reference_is_that_of_the_docstrings(self) -> None:
        reference = runpy.run_path(str(ROOT / "protocol/python/reference.py"))
        page = reference["PAGE"].read_text(encoding="utf-8")
        self.assertEqual(page, reference["page"](), "run reference.py")
        for name in trine.__all__:
            if inspect.isclass(kind := getattr(trine, name)) and not issubclass(kind, BaseException):
                self.assertIn(f"## {name}\n", page)

    def test_the_page_has_each_metric_of_the_worker(self) -> None:
        page = (ROOT / "docs/reference/python-worker.md").read_text(encoding="utf-8")
        self.assertEqual([family for family in FAMILIES if f"`{PREFIX}{family}" not in page], [])

    def test_the_version_is_that_of_the_nodes(self) -> None:
        version = re.compile(r'^version = "(.*)"$', re.MULTILINE)
        of_the_nodes = version.search((ROOT / "Cargo.toml").read_text(encoding="utf-8"))
        of_the_package = version.search((ROOT / "protocol/python/pyproject.toml").read_text(encoding="utf-8"))
        assert of_the_nodes and of_the_package
        self.assertEqual(of_the_package[1], of_the_nodes[1])


if __name__ == "__main__":
    unittest.main()
