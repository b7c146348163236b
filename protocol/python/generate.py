#!/usr/bin/env python3
"""Writes the modules `trine.wire` and `trine.errors` from the tables of the wire contract, protocol/README.md, and `trine.sync` from the
classes that it has without `await`.

    python3 generate.py            writes them
    python3 generate.py --check    ends with 1 if they are not up to date

The Rust tests compare each of those tables with the code of the nodes, so the package cannot differ from them either.
"""

from __future__ import annotations

import ast
import keyword
import re
import sys
import textwrap
from pathlib import Path

HERE = Path(__file__).resolve().parent
CONTRACT = HERE.parent / "README.md"
PACKAGE = HERE / "src/trine"

# Enums whose cases have content. On the wire and here such a case is a map of one entry; the page describes the content in prose.
WITH_CONTENT = {"About", "AckWhich", "AttemptEnd", "BackOff", "CacheWrite", "Cause", "LockStep", "Mode", "OnlyIf", "Reshaping"}
# Answers that have grown: from this field on, older nodes leave out what they do not know.
GROWN = {"GroupStatus": "voters", "NodeAddresses": "peer", "NodeStatus": "nodes_version"}
SCALARS = {"u16": "int", "u32": "int", "u64": "int", "i64": "int", "text": "str", "bytes": "bytes", "bool": "bool"}
EMPTY = {"int": "0", "str": '""', "bytes": 'b""', "bool": "False"}
# Names that every tuple has already.
TAKEN = {"count", "index"}

Field = tuple[str, str, str]


def section(page: str, name: str) -> list[list[str]]:
    """The rows of a generated table, as cells without backquotes."""
    table = page.split(f"<!-- begin {name} -->\n")[1].split(f"<!-- end {name} -->")[0]
    rows = [[cell.strip() for cell in line.strip("|").split(" | ")] for line in table.splitlines()[2:]]
    return [[plain(cell) for cell in row] for row in rows]


def plain(text: str) -> str:
    """Prose without links and backquotes."""
    return re.sub(r"\[([^\]]*)\]\([^)]*\)", r"\1", text).replace("`", "").replace("**", "")


def structs(page: str) -> dict[str, list[Field]]:
    """The fields of every struct: name, type and meaning."""
    found: dict[str, list[Field]] = {name: [] for name in re.findall(r"^`(\w+)` has no fields\.$", page, re.MULTILINE)}
    for name, table in re.findall(r"^Fields of `(\w+)`[^\n]*:\n\n\|[^\n]*\n\|[^\n]*\n((?:\|[^\n]*\n)+)", page, re.MULTILINE):
        rows = [[cell.strip() for cell in line.strip().strip("|").split("|")] for line in table.splitlines()]
        found[name] = [(row[0].strip("`"), row[1], plain("|".join(row[2:]))) for row in rows]
    return found


def enums(page: str) -> dict[str, list[str]]:
    """The cases of every enum."""
    found: dict[str, list[str]] = {}
    errors = {name for _, name, _, _ in section(page, "errors")}
    for name, cases in re.findall(r"^Cases of `(\w+)`[^:\n]*:(.*?)(?=\n\n|\nCases of)", page, re.MULTILINE | re.DOTALL):
        # Constants are upper case, fields lower case.
        named = re.findall(r"`([A-Z](?:[a-z]\w*)?)`", cases)
        found.setdefault(name, []).extend(case for case in named if case not in errors)
    return found


class Types:
    """Turns the types of the page into annotations, defaults and readers."""

    def __init__(self, known: dict[str, list[Field]], cases: dict[str, list[str]]) -> None:
        self.known, self.cases = known, cases

    def annotation(self, kind: str) -> str:
        kind = kind.split(", default")[0]
        if kind.endswith(" or nil"):
            return f"{self.annotation(kind.removesuffix(' or nil'))} | None"
        if kind == "list of results":
            return "Sequence[Mapping[str, Any]]"
        if kind.startswith("list of "):
            return f"Sequence[{self.annotation(kind.removeprefix('list of '))}]"
        return SCALARS.get(kind) or self.named(kind)

    def named(self, kind: str) -> str:
        name = kind.strip("`")
        if name not in self.known and name not in self.cases:
            raise SystemExit(f"the page has no type {kind}")
        return name

    def default(self, struct: str, field: str, kind: str) -> str:
        """What stands behind the annotation; empty for a field that has to be given."""
        _, _, default = kind.partition(", default ")
        names = [name for name, _, _ in self.known[struct]]
        if not default and not (struct in GROWN and names.index(field) >= names.index(GROWN[struct])):
            return ""
        if default == "nil":
            return " = None"
        if default.startswith("`"):
            return f' = "{default.strip("`")}"'
        annotation = self.annotation(kind)
        if annotation.startswith("Sequence"):
            return " = ()"
        if annotation in self.cases:
            return f' = "{self.cases[annotation][0]}"'
        if annotation in self.known:
            return f" = {annotation}({', '.join(EMPTY[self.annotation(kind)] for _, kind, _ in self.known[annotation])})"
        return f" = {EMPTY[annotation]}"

    def reader(self, struct: str, kind: str, meaning: str) -> str:
        kind = kind.split(", default")[0]
        if kind.endswith(" or nil"):
            return f"optional({self.reader(struct, kind.removesuffix(' or nil'), meaning)})"
        if kind == "list of results":
            found = re.search(r"Ok with an? (\w+)", meaning)
            if not found:
                raise SystemExit(f"{struct}: the page does not say what a result is")
            return f"listed(result(READERS[{found[1]}], READERS[Error]))"
        if kind.startswith("list of "):
            return f"listed({self.reader(struct, kind.removeprefix('list of '), meaning)})"
        if kind in SCALARS:
            return {"int": "integer", "str": "text", "bytes": "data", "bool": "boolean"}[SCALARS[kind]]
        name = kind.strip("`")
        return f"READERS[{name}]" if name in self.known else "case"


def in_order(known: dict[str, list[Field]]) -> list[str]:
    """The structs, each behind those that it has in it."""
    done: list[str] = []

    def add(name: str) -> None:
        if name not in done:
            for _, kind, meaning in known[name]:
                for part in re.findall(r"`(\w+)`", kind) + (re.findall(r"\b[A-Z]\w+", meaning) if "results" in kind else []):
                    if part in known:
                        add(part)
            done.append(name)

    for name in known:
        add(name)
    return done


def wrapped(text: str, indent: str, first: str = "") -> str:
    return "\n".join(textwrap.wrap(text, 120, initial_indent=indent + first, subsequent_indent=indent + "    " * bool(first)))


def wire(page: str) -> str:
    known, cases = structs(page), enums(page)
    types = Types(known, cases)
    commands = section(page, "commands")
    answers = {name: answer for _, name, _, answer, _ in commands}
    about = {answer: f"The answer to `{name}`." for name, answer in reversed(answers.items())}
    about |= dict(re.findall(r"^### 0x\w{4} (\w+)\n\n((?:[^\n]+\n)+)", page, re.MULTILINE))
    lines = [
        '"""The commands, messages and limits of the wire contract. Written by generate.py from protocol/README.md: do not edit.',
        "",
        "Every message is a named tuple, which MessagePack sends as an array, as the contract wants it. A case without content is its name;",
        'one with content is a map of one entry, such as `{"Fixed": (100,)}`.',
        '"""',
        "",
        "from __future__ import annotations",
        "",
        "from collections.abc import Mapping, Sequence",
        "from typing import Any, Literal, NamedTuple, TypeAlias",
        "",
        "from .codec import Reader, boolean, case, data, integer, listed, optional, result, struct, text",
        "",
    ]
    for name, value, meaning in section(page, "limits"):
        lines += [wrapped(meaning, "# "), f"{name} = {int(value):_}"]
    lines += ["", "# The kinds of frames."]
    lines += [f"{name.upper()} = {kind}" for kind, name, _ in section(page, "kinds")]
    lines += ["", "# The codes of pushes."]
    lines += [f"{re.sub(r'(?<!^)(?=[A-Z])', '_', name).upper()} = {code}" for code, name, _ in section(page, "pushes")]
    lines += [""]
    for name, parts in sorted(cases.items()):
        if name in WITH_CONTENT:
            lines.append(f"{name}: TypeAlias = str | Mapping[str, Any]")
        else:
            literal = ", ".join(f'"{part}"' for part in dict.fromkeys(parts))
            lines.append(f"{name}: TypeAlias = Literal[{literal}]")
    order = in_order(known)
    for name in order:
        lines += ["", "", f"class {name}(NamedTuple):", *docstring(name, known[name], about.get(name, ""))]
        for field, kind, _ in known[name]:
            taken = "  # type: ignore[assignment]" if field in TAKEN else ""
            lines.append(f"    {safe(field)}: {types.annotation(kind)}{types.default(name, field, kind)}{taken}")
        if name in answers:
            lines += ["", f"    def answer(self, raw: object) -> {answers[name]}:"]
            lines += ['        """Reads the answer to this command."""', f"        answer: {answers[name]} = READERS[{answers[name]}](raw)"]
            lines += ["        return answer"]
    lines += ["", "", "# How each struct is read from what MessagePack gives.", "READERS: dict[type, Reader] = {}"]
    for name in order:
        readers = ", ".join(types.reader(name, kind, meaning) for _, kind, meaning in known[name])
        lines.append(f"READERS[{name}] = struct({name}{', ' if readers else ''}{readers})")
    lines += ["", "", "class Command(NamedTuple):", '    """A command of the contract\'s table."""', ""]
    lines += ["    code: int", "    name: str", "    about: str", '    repeat: Literal["Freely", "InSession", "Never"]', "", ""]
    lines += ["COMMANDS: dict[type, Command] = {"]
    lines += [f'    {name}: Command({code}, "{name}", "{module}", "{repeat}"),' for code, name, module, _, repeat in commands]
    return "\n".join([*lines, "}", ""])


def safe(field: str) -> str:
    return f"{field}_" if keyword.iskeyword(field) else field


def docstring(name: str, fields: list[Field], about: str) -> list[str]:
    summary = plain(about.replace("\n", " ")).strip() or "A part of other messages."
    lines = wrapped(summary, "    ", '"""').replace("\n        ", "\n    ").splitlines()
    if not fields:
        return [lines[0] + '"""'] if len(lines) == 1 else [*lines, '    """']
    lines.append("")
    for field, _, meaning in fields:
        lines.append(wrapped(f"{safe(field)}: {meaning}", "    ", " ").replace("\n     ", "\n     ").replace("     ", "    ", 1))
    return [*lines, '    """', ""]


ERRORS = '''"""The errors of Trine. Written by generate.py from protocol/README.md: do not edit.

Each error of the contract is a class below the one for its outcome, so that `except NotDone` means "may be sent again".
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any, ClassVar


class TrineError(Exception):
    """An error of a node or of the client.

    message: What is wrong and what would be right, for people to read. The text may change at any time.
    retry_after_ms: When a retry makes sense, in milliseconds; 0 if unknown.
    hint: With `LockHeld` the holder, with `Deadlock` the cycle, with `ConditionFailed` the current version, and so on.
    """

    code: ClassVar[int] = 99

    def __init__(self, message: str, retry_after_ms: int = 0, hint: str = "") -> None:
        super().__init__(message, retry_after_ms, hint)
        self.message, self.retry_after_ms, self.hint = message, retry_after_ms, hint

    def __str__(self) -> str:
        return f"{self.message} ({type(self).__name__})"


class Refused(TrineError):
    """The request was not executed, and repeating it unchanged is pointless until circumstances change."""


class NotDone(TrineError):
    """The request was not executed and may be sent again."""


class Unknown(TrineError):
    """The request may have been executed, or may still be."""


class Lost(TrineError):
    """A lock, a leadership or a job is another's by now, or may be: its holder has to stop."""
'''


def errors(page: str) -> str:
    rows = section(page, "errors")
    lines = [ERRORS]
    for code, name, outcome, meaning in rows:
        lines += ["", f"class {name}({outcome}):", f'    """{meaning}"""', "", f"    code = {code}", ""]
    names = ", ".join(name for _, name, _, _ in rows)
    lines += ["", "CODES: dict[int, type[TrineError]] = {"]
    lines += ["    kind.code: kind", "    for kind in (", wrapped(names + ",", "        "), "    )", "}", "", ""]
    lines += ["def error_of(error: Sequence[Any]) -> TrineError:", '    """The exception for an error of the wire. An unknown code counts as `Internal`."""']
    lines += ["    code, message, retry_after_ms, hint = error", "    return CODES.get(code, Internal)(message, retry_after_ms, hint)", ""]
    return "\n".join(lines)


SYNC = """\"\"\"The names of `trine` without `await`. Written by generate.py from the classes of `trine`: do not edit.

    t = trine.sync.connect("node1,node2,node3")
    with t.lock("invoice/7", wait=5) as lock:
        ...

Nobody can cancel the body of a `with`, so a long one asks `lock.check()` before it writes to another system. If a lock or job was lost,
the next write to Trine and the end of its `with` raise `Lost`.
\"\"\"

from __future__ import annotations

from collections.abc import Callable, Coroutine, Iterable, Iterator, Mapping, Sequence
from pathlib import Path
from types import TracebackType
from typing import TYPE_CHECKING, Any, Concatenate, Generic, ParamSpec, Protocol, TypeVar, overload

from . import app, cache, cached, jobs, locks, near, tasks, wire
from .cache import Fill
from .connection import Request
from .hold import Duration
from .jobs import Options, Sent
from .locks import Leader
from .near import NearStats
from .portal import TWINS, Twin, bare, in_thread
from .writes import Write

if TYPE_CHECKING:
    from typing_extensions import Self, Unpack

A = TypeVar("A")
C = ParamSpec("C")
P = ParamSpec("P")
R = TypeVar("R")
"""
TWINS = {
    "cache": ["Cache"],
    "near": ["Near"],
    "cached": ["Cached"],
    "locks": ["Held", "Lock", "Election"],
    "jobs": ["Job", "Queue"],
    "tasks": ["Task", "Sender"],
    "app": ["Trine"],
}
# These stay in the caller's thread: the way to the event loop takes a hundred times as long as the hit of a near copy.
DIRECT = {
    "Near.get": "(self._it._hit(key) or self._wait(self._it._fetch(key))).value",
    "Near.read": "self._it._hit(key) or self._wait(self._it._fetch(key))",
    "Cached.__call__": "self._it(*args, **kwargs)",
}
SPECIAL = {"__aenter__": "__enter__", "__aexit__": "__exit__", "__aiter__": "__iter__", "__call__": "__call__"}


def sync() -> str:
    """The module `trine.sync`: for each class one that waits in place of its caller."""
    lines = [SYNC]
    for module, names in TWINS.items():
        files = sorted((PACKAGE / module).glob("*.py")) or [PACKAGE / f"{module}.py"]
        nodes = [node for file in files for node in ast.parse(file.read_text(encoding="utf-8")).body]
        found = {node.name: node for node in nodes if isinstance(node, (ast.ClassDef, ast.FunctionDef))}
        for name in names:
            if name == "Trine":
                lines += ["", ast.unparse(found["Decorator"]).replace("...\n\n\n", "...\n\n").replace("SyncJob", "jobs.Job"), ""]
            lines += ["", *twin(found[name]), ""]
        if module == "app":
            connect = found["connect"]
            assert isinstance(connect, ast.FunctionDef)
            lines += ["", *signature(connect, "connect"), *text(connect, "    "), f"    return Trine(app.connect({passed(connect)}))", ""]
    lines += ["", "TWINS.update({"]
    lines += [f"    {module}.{name}: {name}," for module, names in TWINS.items() for name in names]
    return "\n".join([*lines, "})", ""]).replace("AsyncIterator", "Iterator")


def text(node: ast.ClassDef | ast.FunctionDef | ast.AsyncFunctionDef, indent: str) -> list[str]:
    """The docstring, as it stands."""
    found = ast.get_docstring(node, clean=False)
    return [f'{indent}"""{found}"""'] if found else []


def twin(node: ast.ClassDef | ast.FunctionDef) -> list[str]:
    assert isinstance(node, ast.ClassDef)
    lines = [f"class {node.name}({', '.join(['Twin', *map(ast.unparse, node.bases)])}):", *text(node, "    ")]
    for method in node.body:
        if not isinstance(method, (ast.FunctionDef, ast.AsyncFunctionDef)):
            continue
        name = SPECIAL.get(method.name, method.name)
        if name.startswith("_") and method.name not in SPECIAL:
            continue
        marks = [ast.unparse(mark) for mark in method.decorator_list]
        if "overload" in marks:
            lines += ["", "    @overload", *("    " + line for line in signature(method, name)), "        ..."]
            continue
        is_property = "property" in marks
        yields = any(isinstance(part, ast.Yield) for part in ast.walk(method))
        call = f"self._it.{method.name}" + ("" if is_property else f"({passed(method)})")
        wait = "_iterate" if yields else "_wait" if isinstance(method, ast.AsyncFunctionDef) else "_wrap"
        wait = "_scope" if name in ("__enter__", "__exit__") else wait
        call = DIRECT.get(f"{node.name}.{name}", f"self.{wait}({call})")
        lines += ["", *(["    @property"] if is_property else []), *("    " + line for line in signature(method, name)), *text(method, "        ")]
        answer = ast.unparse(method.returns) if method.returns else "None"
        if answer in ("None", "Self"):
            lines += [f"        {call}", *(["        return self"] if answer == "Self" else [])]
        else:
            lines += [f"        answer: {answer} = {call}", "        return answer"]
    return lines


def signature(method: ast.FunctionDef | ast.AsyncFunctionDef, name: str) -> list[str]:
    answer = ast.unparse(method.returns) if method.returns else "None"
    line = f"def {name}({ast.unparse(method.args)}) -> {answer}:"
    if len(line) <= 132:
        return [line]
    return [f"def {name}(", f"    {ast.unparse(method.args)}", f") -> {answer}:"]


def passed(method: ast.FunctionDef | ast.AsyncFunctionDef) -> str:
    """The arguments, as they are passed on."""
    asked, parts = method.args, []
    for argument in [*asked.args, *asked.kwonlyargs]:
        kind = ast.unparse(argument.annotation) if argument.annotation else ""
        value = f"bare({argument.arg})" if "Held" in kind or "Job" in kind else f"in_thread({argument.arg})" if kind == "Fill" else argument.arg
        if argument.arg != "self":
            parts.append(f"{argument.arg}={value}" if argument in asked.kwonlyargs else value)
    if asked.vararg:
        parts.append(f"*{asked.vararg.arg}")
    if asked.kwarg:
        parts.append(f"**{asked.kwarg.arg}")
    return ", ".join(parts)


def main() -> int:
    page = CONTRACT.read_text(encoding="utf-8")
    differing = []
    for name, module in (("wire.py", wire(page)), ("errors.py", errors(page)), ("sync.py", sync())):
        path = PACKAGE / name
        if not path.exists() or path.read_text(encoding="utf-8") != module:
            differing.append(name)
            if "--check" not in sys.argv[1:]:
                path.write_text(module, encoding="utf-8")
    if differing and "--check" in sys.argv[1:]:
        print(f"{', '.join(differing)}: not up to date; run generate.py", file=sys.stderr)
        return 1
    return 0


if __name__ == "__main__":
    sys.exit(main())
