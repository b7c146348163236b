#!/usr/bin/env python3
"""Writes the modules that `main` lists: `trine.sync` from the async classes, and the others from protocol/schema.json.

    python3 generate.py            writes them
    python3 generate.py --check    ends with 1 if they are not up to date

The Rust contract test writes the schema from the message types of the nodes, so the package cannot differ from them.
"""

from __future__ import annotations

import ast
import json
import keyword
import re
import sys
import textwrap
from pathlib import Path
from typing import Any

HERE = Path(__file__).resolve().parent
SCHEMA = HERE.parent / "schema.json"
PACKAGE = HERE / "src/trine"

# The annotation, the reader and the empty value of each scalar.
SCALARS = {
    **dict.fromkeys(["u8", "u16", "u32", "u64", "i64"], ("int", "integer", "0")),
    "text": ("str", "text", '""'),
    "bytes": ("bytes", "data", 'b""'),
    "bool": ("bool", "boolean", "False"),
}
# Names that every tuple has already.
TAKEN = {"count", "index"}
# The wire has a default for these fields, but the released package requires them.
REQUIRED = {("Reshape", "at_version")}
# The commands that only nodes may send, with their types.
OF_NODES = {"ApplyTransfer", "TransferApplied", "ReadTransfer", "TransferRead", "MessageContent"}

# A part of the schema. A type is the name of a scalar, or a map with `optional`, `list`, `ok` and `err`, or `name`.
Json = Any


def plain(text: str) -> str:
    """A doc comment without links and backquotes."""
    return re.sub(r"\[(`[^`]*`)\]", r"\1", text).replace("`", "").replace("**", "")


class Types:
    """Turns the types of the schema into annotations, defaults and readers."""

    def __init__(self, definitions: list[Json]) -> None:
        self.structs: dict[str, Json] = {}
        # Enums of one name in two modules share an alias.
        self.enums: dict[str, list[Json]] = {}
        for definition in definitions:
            name = definition["name"]
            if name in self.structs or (name in self.enums and "fields" in definition):
                raise SystemExit(f"two types are called {name}, and trine.wire has one namespace")
            if "fields" in definition:
                self.structs[name] = definition
            else:
                self.enums.setdefault(name, []).extend(definition["cases"])

    def alias(self, enum: str) -> str:
        if any("value" in case or "fields" in case for case in self.enums[enum]):
            return "str | Mapping[str, Any]"
        return f"Literal[{', '.join(json.dumps(case['name']) for case in self.enums[enum])}]"

    def annotation(self, kind: Json) -> str:
        if isinstance(kind, str):
            return SCALARS[kind][0]
        if "optional" in kind:
            return f"{self.annotation(kind['optional'])} | None"
        if "list" in kind:
            return f"Sequence[{self.annotation(kind['list'])}]"
        return "Mapping[str, Any]" if "ok" in kind else str(kind["name"])

    def default(self, kind: Json, case: str = "") -> str:
        """The value of a field that is left out: this case of an enum, or else the empty value of its type."""
        if isinstance(kind, str):
            return SCALARS[kind][2]
        if "name" not in kind:
            return "None" if "optional" in kind else "()"
        if kind["name"] in self.enums:
            return f'"{case}"'
        parts = [self.default(field["type"], field.get("default", "")) for field in self.structs[kind["name"]]["fields"]]
        return f"{kind['name']}({', '.join(parts)})"

    def reader(self, kind: Json) -> str:
        if isinstance(kind, str):
            return SCALARS[kind][1]
        if "optional" in kind:
            return f"optional({self.reader(kind['optional'])})"
        if "list" in kind:
            return f"listed({self.reader(kind['list'])})"
        if "ok" in kind:
            return f"result({self.reader(kind['ok'])}, {self.reader(kind['err'])})"
        return f"READERS[{kind['name']}]" if kind["name"] in self.structs else "case"

    def in_order(self) -> list[Json]:
        """The structs, each after those that it contains."""
        done: dict[str, Json] = {}

        def add(kind: Json) -> None:
            if isinstance(kind, str):
                return
            if "name" not in kind:
                for inner in kind.values():
                    add(inner)
            elif kind["name"] in self.structs and kind["name"] not in done:
                for field in self.structs[kind["name"]]["fields"]:
                    add(field["type"])
                done[kind["name"]] = self.structs[kind["name"]]

        for struct in self.structs.values():
            add(struct)
        return list(done.values())

    def declaration(self, struct: str, field: Json) -> str:
        line = f"    {safe(field['name'])}: {self.annotation(field['type'])}"
        if "default" in field and (struct, field["name"]) not in REQUIRED:
            line += f" = {self.default(field['type'], field['default'])}"
        return f"{line}  # type: ignore[assignment]" if field["name"] in TAKEN else line


def wrapped(text: str, indent: str, first: str = "") -> str:
    return "\n".join(textwrap.wrap(text, 120, initial_indent=indent + first, subsequent_indent=indent + "    " * bool(first)))


def wire(schema: Json) -> str:
    """The module `trine.wire`: limits, codes, a named tuple and a reader for each struct, and the table of commands."""
    types = Types(schema["types"])
    answers = {command["name"]: command["answer"] for command in schema["commands"]}
    lines = [
        '"""The commands, messages and limits of the wire contract. Written by generate.py from protocol/schema.json: do not edit.',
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
        "from ._client.codec import Reader, boolean, case, data, integer, listed, optional, result, struct, text",
        "",
    ]
    for limit in schema["limits"]:
        lines += [wrapped(plain(limit["doc"]), "# "), f"{limit['name']} = {limit['value']:_}"]
    lines += newer_settings(schema)
    lines += ["", "# The kinds of frames."]
    lines += [f"{kind['name'].upper()} = {kind['code']}" for kind in schema["kinds"]]
    lines += ["", "# The codes of pushes."]
    lines += [f"{re.sub(r'(?<!^)(?=[A-Z])', '_', push['name']).upper()} = {push['code']:#06x}" for push in schema["pushes"]]
    lines += ["", *(f"{name}: TypeAlias = {types.alias(name)}" for name in sorted(types.enums))]
    structs = types.in_order()
    for struct in structs:
        name = struct["name"]
        lines += ["", "", f"class {name}(NamedTuple):", *docstring(struct)]
        lines += [types.declaration(name, field) for field in struct["fields"]]
        if name in answers:
            lines += ["", f"    def answer(self, raw: object) -> {answers[name]}:"]
            lines += ['        """Reads the answer to this command."""', f"        answer: {answers[name]} = READERS[{answers[name]}](raw)"]
            lines += ["        return answer"]
    lines += ["", "", "# How each struct is read from what MessagePack gives.", "READERS: dict[type, Reader] = {}"]
    for struct in structs:
        arguments = [struct["name"], *(types.reader(field["type"]) for field in struct["fields"])]
        lines.append(f"READERS[{struct['name']}] = struct({', '.join(arguments)})")
    lines += ["", "", "class Command(NamedTuple):", '    """A command of the contract\'s table."""', ""]
    lines += ["    code: int", "    name: str", "    about: str", '    repeat: Literal["Freely", "InSession", "Never"]', "", ""]
    lines += ["COMMANDS: dict[type, Command] = {"]
    lines += ['    {name}: Command({code:#06x}, "{name}", "{module}", "{repeat}"),'.format(**command) for command in schema["commands"]]
    return "\n".join([*lines, "}", ""])


SPECS = '''"""The facts that a client needs of each command. Written by generate.py from protocol/schema.json: do not edit."""

from typing import Literal, NamedTuple, TypeAlias

from .. import wire

Path: TypeAlias = tuple[str, ...]
"""The fields and cases that lead to a part of a request, and `*` for each element of a list."""


class Spec(NamedTuple):
    answered_by: Literal["Connection", "Node", "Cache", "Leader", "Log"]
    writes: bool
    """Whether it changes more than which locks and deliveries its client holds."""
    wait: Path
    """The milliseconds that add to its deadline."""
    group: int | Literal["group"] | None = None
    """Its group, or the field that has it."""
    names: tuple[tuple[str, Path], ...] = ()
    """Otherwise the names that choose its group, each with its kind."""
    sends_to: Path = ()
    """The queue that it sends to."""
    other_steps: tuple[str, ...] = ()
    """The fields that make it more than a send."""


SPECS: dict[type, Spec] = {'''


def specs(schema: Json) -> str:
    lines = [SPECS]
    for command in schema["commands"]:
        wait = tuple(command["wait"].split(".")) if command["wait"] else ()
        routing = repr(command["place"])
        if isinstance(command["place"], list):
            names = [(name["service"].replace("cache", "key"), tuple(name["path"].split("."))) for name in command["place"]]
            routing = f"names={tuple(names)}"
        facts = f"{command['answered_by']!r}, {command['writes']}, {wait}, {routing}"
        if sends := command["sends"]:
            facts += f", sends_to={tuple(sends['queue'].split('.'))}, other_steps={tuple(sends['other_steps'])}"
        lines.append(f"    wire.{command['name']}: Spec({facts}),")
    return "\n".join([*lines, "}", ""]).replace("'", '"')


# The settings that Python takes in a form of its own, with their annotation and its description.
OWN_FORMS = {
    "back_off": ("Duration | tuple[Duration, Duration] | wire.BackOff", "As for `send`, or in the form of the wire."),
    "weights": ("Mapping[str, int]", "Replaces the weights of all tenants."),
    "rate": ("str | tuple[int, Duration] | None", '`"10/s"`, `"100/5m"`, `"1000/h"`, or a count and a time; None for no limit.'),
    "limit_by": ("LimitBy", '`"queue"`, `"key"` or `"tenant"`.'),
}
# The schema has no rows for the settings of a profile. These need a higher feature level than `Amend`.
NEWER_PROFILE_SETTINGS = {"EventsTo": 7, "Events": 7}
SETTINGS = '''"""The table of a queue's settings. Written by generate.py from protocol/schema.json: do not edit."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Literal, TypeAlias, TypedDict

from .. import wire
from .._leases.hold import Duration

LimitBy: TypeAlias = Literal["queue", "key", "tenant"]
JobEnd: TypeAlias = Literal["dead", "cancelled", "done"]

# The settings that are no part of a policy, each with its field in `wire.QueueLimits`.
LIMITS = {limits}
# The field of each case of `wire.Setting`, in `wire.Policy` or `wire.QueueLimits`.
FIELDS = {cases}


class Settings(TypedDict, total=False):
    """The settings of a queue. Those up to `weights` are fields of its policy.

{docs}
    weight: The weights of some tenants; the others stay.
    dead_to: The declared queue to which dead messages move; None if they stay. Only `amend` takes it.
    events_to: The topic or queue that gets a message whenever a job ends; None for none. Only `amend` takes it.
    events: The ends that are published there; by default all. Only `amend` takes it.
    """

{fields}
    weight: Mapping[str, int]
    dead_to: str | None
    events_to: str | None
    events: Sequence[JobEnd]
'''


def settings(schema: Json) -> str:
    """The module with the settings of a queue."""
    docs, fields = [], []
    for row in schema["settings"]:
        plain_form = "bool" if row["kind"] == "Flag" else "int" if "Number" in row["kind"] else f"wire.{row['case']}"
        annotation, form = OWN_FORMS.get(row["name"], (plain_form, ""))
        docs.append(wrapped(f"{row['doc']} {form}", "    ", f"{row['name']}: "))
        fields.append(f"    {row['name']}: {annotation}")
    limits = {row["name"]: row["field"] for row in schema["settings"] if row["home"] == "Limits"}
    cases = {row["case"]: row["field"] for row in schema["settings"]}
    return SETTINGS.format(limits=json.dumps(limits), cases=json.dumps(cases), docs="\n".join(docs), fields="\n".join(fields))


def newer_settings(schema: Json) -> list[str]:
    amend = next(command for command in schema["commands"] if command["name"] == "Amend")
    levels = {row["case"]: row["level"] for row in schema["settings"] if row["level"] > amend["level"]} | NEWER_PROFILE_SETTINGS
    return ["", "# The cases of `Setting` that need a higher feature level than `Amend`.", f"NEWER_SETTINGS: dict[str, int] = {json.dumps(levels)}"]


def safe(field: str) -> str:
    return f"{field}_" if keyword.iskeyword(field) else field


def docstring(struct: Json) -> list[str]:
    """The first paragraph of a struct's doc comment, and the meaning of each field."""
    lines = wrapped('"""' + plain(struct["doc"].split("\n\n")[0]), "    ").splitlines()
    if not struct["fields"]:
        return [lines[0] + '"""'] if len(lines) == 1 else [*lines, '    """']
    fields = [wrapped(plain(field["doc"]), "    ", f"{safe(field['name'])}: ") for field in struct["fields"]]
    return [*lines, "", *fields, '    """', ""]


ERRORS = '''"""The errors of Trine. Written by generate.py from protocol/schema.json: do not edit.

Each error of the contract is a class below the one for its outcome, so that `except NotDone` means "may be sent again".
"""

from __future__ import annotations

from collections.abc import Sequence
from functools import cached_property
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

    @cached_property
    def reason(self) -> str:
        """A stable name for the cause, where the class leaves that open: a key of `REASONS`, or empty."""
        return self.hint if self.code in REASONS.get(self.hint, ()) else ""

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


def errors(schema: Json) -> str:
    rows = [(error["code"], error["name"], error["outcome"], plain(error["doc"])) for error in schema["errors"]]
    lines = [ERRORS]
    for code, name, outcome, meaning in rows:
        lines += ["", f"class {name}({outcome}):", f'    """{meaning}"""', "", f"    code = {code}", ""]
    names = ", ".join(name for _, name, _, _ in rows)
    lines += ["", "# Each reason, with the codes of the errors that may have it.", "REASONS: dict[str, tuple[int, ...]] = {"]
    for reason in schema["reasons"]:
        lines += [f"    # {plain(reason['doc'])}", f'    "{reason["name"]}": {tuple(reason["codes"])},']
    lines += ["}", "", "CODES: dict[int, type[TrineError]] = {"]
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

from collections.abc import Awaitable, Callable, Coroutine, Iterable, Iterator, Mapping, Sequence
from datetime import datetime
from pathlib import Path
from typing import TYPE_CHECKING, Any, Concatenate, Generic, Literal, ParamSpec, Protocol, TypeVar, overload

from . import app, cache, cached, commit, jobs, listener, locks, near, schedules, tasks, topics, wire
from ._client.connection import Request
from ._leases.conditions import LEFT_OUT
from ._leases.hold import Duration
from ._leases.scope import scope_of
from ._runtime.portal import bare
from ._runtime.twin import TWINS, ScopedTwin, Twin, encoded, listed
from .cache import Change, Fill
from .commit import Pending
from .jobs import JobEvent, JobOptions, JobStatus, Member, Message, OnCancelled, OnDead, Options, Outcome, Prepared, Sent, Settings, Which
from .jobs.steps import Map, Parallel, Step
from .listener import Gap, TopicMessage
from .locks import Leader
from .near import NearStats
from .topics import TopicStatus
from .writes import Write

if TYPE_CHECKING:
    from typing_extensions import Self, Unpack

A = TypeVar("A")
C = ParamSpec("C")
P = ParamSpec("P")
R = TypeVar("R")

# Each class is the twin of an async one, whose object it keeps in `_it`. Its methods use these helpers of twin.py and portal.py:
# - `_wait` runs a coroutine on a background event loop, the portal, and blocks. `_send` stays in the caller's thread if it can.
# - `_portal.finish` waits too, but its work runs to the end even if the caller is interrupted.
# - `_wrap` turns an async object into its twin, and `bare` turns it back.
# - `encoded`, `listed` and the methods named `*_here` run the user's serializers, generators and functions in the caller's thread.
"""
TWINS = {
    "cache": ["Cache"],
    "near": ["Near"],
    "cached": ["Cached"],
    "locks": ["Held", "Lock", "TryLock", "Election"],
    "jobs": ["Job", "Queue"],
    "tasks": ["Task", "Sender"],
    "commit": ["CommitSender"],
    "schedules": ["Schedules"],
    "listener": ["Listener"],
    "topics": ["Topic"],
    "app": ["Trine"],
}
# These stay in the caller's thread: the way to the event loop takes a hundred times as long as a hit in the client-side cache.
DIRECT = {
    "Near.get": "(self._it.reader.hit(key) or self._wait(self._it.reader.fetch(key))).value",
    "Near.read": "self._it.reader.hit(key) or self._wait(self._it.reader.fetch(key))",
    "Cached.__call__": "self._it(*args, **kwargs)",
    # A connection to a database belongs to its thread.
    "CommitSender.send": "self._it.binding.put([(args, kwargs)])[0]",
    "CommitSender.send_many": "self._it.binding.put_many(calls)",
    "CommitSender.signal": "self._it.binding.signal(job, name, value)",
    # The function of a step may belong to a transaction of this thread.
    "Job.step": "self._it._steps.run_here(self, self._portal.wait, name, function, args, kwargs)  # noqa: SLF001",
    "Job.gather": "Parallel(self._it._steps).gather_here(self._portal.wait, branches, return_exceptions)  # noqa: SLF001",
    "Job.first": "Parallel(self._it._steps, name).first_here(self._portal.wait, branches)  # noqa: SLF001",
    # A replay of these needs no event loop.
    "Job.sleep": "self._it._steps.wait_here(self._portal.wait, 'Sleep', name, lambda: self._it.sleep(name, time))  # noqa: SLF001",
    "Job.wait": "self._it._steps.wait_here(self._portal.wait, 'Wait', name, lambda: self._it.wait(name, timeout))  # noqa: SLF001",
    "Job.call": "self._it._steps.call_here(self._portal.wait, name, called, detached)  # noqa: SLF001",
    "Job.patched": "self._it._steps.patched_here(self._portal.wait, name)  # noqa: SLF001",
    # The properties and serializers of an argument may belong to a transaction too.
    "Job.map": "Map(self._it._steps, name, task, items, at_once, detached).take_here(self._portal.wait)  # noqa: SLF001",
    "Job.emit": "self._it._steps.emit_here(self._portal.wait, value)  # noqa: SLF001",
    "Cached.invalidate": "self._it._invalidate_here(self._wait, self._it.key(*args, **kwargs))  # noqa: SLF001",
    "Task.send": "self._send(self._it._sender._sending(args, kwargs))  # noqa: SLF001",
    "Task.send_many": "self._wait(self._it._sender._sending_many(calls))  # noqa: SLF001",
    "Task.call": "self._wrap(job).call(name, self._it.prepare(*args, **kwargs))",
    "Sender.send": "self._send(self._it._sending(args, kwargs))  # noqa: SLF001",
    "Sender.send_many": "self._wait(self._it._sending_many(calls))  # noqa: SLF001",
    # A lock that does not reach its caller is released.
    "Lock.acquire": "self._acquire()",
    "TryLock.acquire": "self._acquire()",
    # A hook comes back as it is.
    "Trine.on_worker_start": "self._it.on_worker_start(hook)",
    "Trine.on_worker_stop": "self._it.on_worker_stop(hook)",
    "Trine.on_dead": "self._it.on_dead(hook)",
    "Trine.middleware": "self._it.middleware(around)",
}
# These await nothing but calls, so they can run in the caller's thread.
SENDS = {"Queue.send", "Topic.publish"}
# These call the program's functions. Each has a variant `_NAME_here`, which does so in the caller's thread.
HERE_VARIANTS = {"Cache.get_or_fill", "Cache.update", "Task.result", "Task.results"}
# These give something up, so an interruption does not cancel them.
ENDINGS = {"Held.release", "Listener.close", "Trine.close"}
# The caller's thread converts these arguments, because that may run the program's code. By name, or by method and name.
CONVERTED = {
    "body": "encoded(body)",
    "bodies": "listed(bodies, encoded)",
    "set.value": "encoded(value)",
    "set_many.values": "{key: encoded(value) for key, value in values.items()}",
}
SPECIAL = {"__aenter__": "__enter__", "__aiter__": "__iter__", "__call__": "__call__"}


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
    """The lines of the synchronous class for an async one: each public method with its signature and docstring."""
    assert isinstance(node, ast.ClassDef)
    bases = [ast.unparse(base) for base in node.bases]
    bases = ["ScopedTwin"] if any(base.startswith("Scoped[") for base in bases) else ["Twin", *bases]
    lines = [f"class {node.name}({', '.join(bases)}):", *text(node, "    ")]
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
        call = twin_call(f"{node.name}.{name}", method, is_property)
        lines += ["", *(["    @property"] if is_property else []), *("    " + line for line in signature(method, name)), *text(method, "        ")]
        answer = ast.unparse(method.returns) if method.returns else "None"
        if answer in ("None", "Self"):
            lines += [f"        {call}", *(["        return self"] if answer == "Self" else [])]
        else:
            lines += [f"        answer: {answer} = {call}", "        return answer"]
    return lines


def twin_call(name: str, method: ast.FunctionDef | ast.AsyncFunctionDef, is_property: bool) -> str:
    """The expression by which a method of `trine.sync` does its work."""
    if name in DIRECT:
        return DIRECT[name]
    if method.name == "__aenter__":
        return "self._enter(scope_of(self))"
    if name in HERE_VARIANTS:
        return f"self._it._{method.name}_here(self._portal.wait, {passed(method)})  # noqa: SLF001"
    call = f"self._it.{method.name}" + ("" if is_property else f"({passed(method)})")
    if name in ENDINGS:
        return f"self._portal.finish(lambda: {call})"
    if name in SENDS:
        return f"self._send({call})"
    if any(isinstance(part, ast.Yield) for part in ast.walk(method)):
        return f"self._iterate({call})"
    return f"self._wait({call})" if isinstance(method, ast.AsyncFunctionDef) else f"self._wrap({call})"


def signature(method: ast.FunctionDef | ast.AsyncFunctionDef, name: str) -> list[str]:
    answer = ast.unparse(method.returns) if method.returns else "None"
    line = f"def {name}({ast.unparse(method.args)}) -> {answer}:"
    if len(line) <= 132:
        return [line]
    return [f"def {name}(", f"    {ast.unparse(method.args)}", f") -> {answer}:"]


def passed(method: ast.FunctionDef | ast.AsyncFunctionDef) -> str:
    """The arguments, as they are passed on."""
    asked, parts = method.args, []
    for argument in [*asked.posonlyargs, *asked.args, *asked.kwonlyargs]:
        kind = ast.unparse(argument.annotation) if argument.annotation else ""
        value = f"bare({argument.arg})" if "Held" in kind or "Job" in kind else argument.arg
        if isinstance(method, ast.AsyncFunctionDef):
            value = f"listed({value})" if kind.startswith("Iterable[") else value
            value = CONVERTED.get(f"{method.name}.{argument.arg}") or CONVERTED.get(argument.arg, value)
        if argument.arg != "self":
            parts.append(f"{argument.arg}={value}" if argument in asked.kwonlyargs else value)
    if asked.vararg:
        parts.insert(len(parts) - len(asked.kwonlyargs), f"*{asked.vararg.arg}")
    if asked.kwarg:
        parts.append(f"**{asked.kwarg.arg}")
    return ", ".join(parts)


def main() -> int:
    schema = json.loads(SCHEMA.read_text(encoding="utf-8"))
    for part in ("commands", "types"):
        schema[part] = [row for row in schema[part] if row["name"] not in OF_NODES]
    differing = []
    modules = {"wire.py": wire(schema), "errors.py": errors(schema), "sync.py": sync()}
    modules |= {"jobs/table.py": settings(schema), "_client/specs.py": specs(schema)}
    for name, module in modules.items():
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
