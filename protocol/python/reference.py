#!/usr/bin/env python3
"""Writes REFERENCE.md from the docstrings of the package. A test fails if the page is not up to date."""

from __future__ import annotations

import ast
import re
from pathlib import Path

HERE = Path(__file__).resolve().parent
PAGE = HERE / "REFERENCE.md"
NAMES = {
    "app": ["connect", "Trine"],
    "tasks": ["Task", "Sender"],
    "commit": ["CommitSender", "Pending"],
    "transactions/sends": ["NotSent", "Unsent"],
    "jobs/queue": ["Queue"],
    "jobs/table": ["Settings"],
    "jobs/partitions": ["Sent"],
    "jobs/outcome": ["Outcome"],
    "jobs/state": ["JobStatus"],
    "jobs/events": ["JobEvent"],
    "jobs/joins": ["Prepared", "Member"],
    "jobs/manage": ["Message"],
    "jobs/options": ["Options", "JobOptions"],
    "jobs/job": ["Job"],
    "jobs/steps/functions": ["Step"],
    "topics": ["Topic", "TopicStatus"],
    "listener": ["Listener", "TopicMessage", "Gap"],
    "schedules": ["Schedules"],
    "writes": ["Set", "Add", "Delete"],
    "locks": ["Lock", "TryLock", "Held", "Election", "Leader"],
    "cache": ["Cache"],
    "near/__init__": ["Near", "NearStats"],
    "cached": ["Cached"],
    "fixture/__init__": ["Node", "RunOptions"],
    "fixture/drain": ["Outcome"],
}
SPECIAL = {"__aenter__": "async with {}", "__aiter__": "async for ... in {}", "__call__": "{}(...)"}
HEAD = """# Python reference

`reference.py` writes this page from the docstrings.
[The manual](../../docs/clients/python.md) has the introduction and the [errors](../../docs/clients/python.md#errors).
`trine.sync` has the same names without `await`. A `Duration` is seconds or a `timedelta`."""

Function = ast.FunctionDef | ast.AsyncFunctionDef


def prose(node: ast.ClassDef | Function) -> list[str]:
    """The paragraphs of a docstring. Lines such as `name: Meaning.` become a list."""
    text = ast.get_docstring(node)
    if not text:
        raise ValueError(f"{node.name} has no docstring")
    return [re.sub(r"^(\w+): ", r"- `\1`: ", re.sub(r"\n +", " ", part), flags=re.MULTILINE) for part in text.split("\n\n")]


def function(node: Function, owner: str) -> list[str]:
    marks = [ast.unparse(mark) for mark in node.decorator_list]
    if node.name in SPECIAL:
        return [f"**`{SPECIAL[node.name].format(owner)}`**", *prose(node)]
    if node.name.startswith("_") or "overload" in marks:
        return []
    returns = ast.unparse(node.returns) if node.returns else "None"
    arguments = re.sub(r"^self(, )?", "", ast.unparse(node.args)).replace("=", " = ")
    awaited = "await " if isinstance(node, ast.AsyncFunctionDef) and not returns.startswith("AsyncIterator") else ""
    rest = f"-> {returns}" if "property" in marks else f"({arguments}) -> {returns}"
    return [f"**`{awaited}{owner}.{node.name}`** `{rest}`", *prose(node)]


def members(node: ast.ClassDef) -> list[str]:
    fields = [f"`{ast.unparse(field)}`" for field in node.body if isinstance(field, ast.AnnAssign)]
    parts = [*prose(node), *([f"Types: {', '.join(fields)}."] if fields else [])]
    owner = "t" if node.name == "Trine" else node.name.lower()
    return parts + [part for method in node.body if isinstance(method, Function) for part in function(method, owner)]


def page() -> str:
    links, parts = [], []
    for module, names in NAMES.items():
        tree = ast.parse((HERE / f"src/trine/{module}.py").read_text(encoding="utf-8"))
        found = {node.name: node for node in tree.body if isinstance(node, (ast.ClassDef, ast.FunctionDef))}
        package = "trine.fixture" if module.startswith("fixture/") else "trine"
        for node in (found[name] for name in names):
            title = f"{package}.{node.name}".removeprefix("trine.")
            links.append(f"[{title}](#{title.lower().replace('.', '')})")
            parts += [f"## {title}", *(members(node) if isinstance(node, ast.ClassDef) else function(node, package))]
    return "\n\n".join([HEAD, " ·\n".join(links), *parts]) + "\n"


if __name__ == "__main__":
    PAGE.write_text(page(), encoding="utf-8")
