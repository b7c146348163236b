"""Reads `scenarios.txt`, whose head describes its own format, and compares values with its patterns."""

from __future__ import annotations

import itertools
import json
import re
from collections.abc import Callable, Mapping
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

VARIABLE = r"\$\w+(?:\.\w+)*"
WORD = re.compile(
    r"""
      "(?:[^"\\]|\\.)*"     # a text in quotes
    | (?<!\S)[=-]>(?!\S)    # => or ->, between spaces
    | [\w/-]+\(             # the start of an act, such as `pause(`
    | [][{})=~>!&]          # a bracket or a sign
    | [^][\s{})="]+         # any other word
    """,
    re.VERBOSE,
)
EXEMPTION = re.compile(r'(except|unless) \w+ "[^"]+"')


@dataclass
class Scenario:
    name: str
    lines: list[tuple[int, str]] = field(default_factory=list)
    """Each with its number in the file."""

    def mentions(self, text: str) -> bool:
        return any(text in line for _, line in self.lines)

    def applies_to(self, language: str) -> bool:
        return not any(line.split()[:2] == ["except", language] for _, line in self.lines)

    @property
    def is_long(self) -> bool:
        return any(line == "stage long" for _, line in self.lines)

    def variants(self) -> list[Scenario]:
        """One scenario for each combination of the words in its lines `each NAME WORD...`."""
        split_lines = [line.split() for _, line in self.lines]
        choices = {words[1]: words[2:] for words in split_lines if words[0] == "each"}
        variants = []
        for chosen in itertools.product(*choices.values()):
            lines = [(number, line) for number, line in self.lines if not line.startswith("each ")]
            for name, word in zip(choices, chosen):
                lines = [(number, line.replace(f"${name}", word)) for number, line in lines]
            variants.append(Scenario(f"{self.name} ({', '.join(chosen)})" if chosen else self.name, lines))
        return variants


def read(file: Path) -> list[Scenario]:
    """The scenarios as they are written, without their variants."""
    scenarios: list[Scenario] = []
    for number, line in enumerate(file.read_text(encoding="utf-8").splitlines(), 1):
        if not line.strip() or line.lstrip().startswith("#"):
            continue
        if line.split()[0] in ("except", "unless"):
            assert EXEMPTION.match(line.strip()), f"{file.name}:{number}: after the language, say in quotes why it is exempt"
        # A name has no indentation, each of its lines has two spaces, and four continue the line before.
        if line.startswith("    "):
            first, text = scenarios[-1].lines.pop()
            scenarios[-1].lines.append((first, f"{text} {line.strip()}"))
        elif line.startswith("  "):
            scenarios[-1].lines.append((number, line.strip()))
        else:
            scenarios.append(Scenario(line))
    return scenarios


def check_contract(page: Path, scenarios: list[Scenario]) -> None:
    """Each item of a list on the page is a rule, which has to name scenarios that exist, as in `<!-- one name; another -->`."""
    known = {scenario.name for scenario in scenarios}
    rules = [line for line in page.read_text(encoding="utf-8").splitlines() if line.startswith("- ")]
    assert rules, f"{page} has no rules"
    for rule in rules:
        cited = re.search(r"<!-- (.+) -->$", rule)
        assert cited, f"{page} names no scenario for this rule: {rule}"
        unknown = set(cited[1].split("; ")) - known
        assert not unknown, f"{page} names scenarios that do not exist: {unknown}"


@dataclass
class Test:
    """A pattern that is no plain value."""

    text: str
    holds: Callable[[Any], bool]

    def __repr__(self) -> str:
        return self.text


def matches(pattern: Any, value: Any) -> bool:
    """An object may have more fields than its pattern, but a list has to have the same length."""
    if isinstance(pattern, Test):
        return pattern.holds(value)
    if isinstance(pattern, dict):
        return isinstance(value, dict) and all(matches(part, value.get(name)) for name, part in pattern.items())
    if isinstance(pattern, list):
        return isinstance(value, list) and len(pattern) == len(value) and all(map(matches, pattern, value))
    # In Python, True equals 1.
    return bool(pattern == value) and isinstance(pattern, bool) == isinstance(value, bool)


class Line:
    """The words of a line, which are taken from the left."""

    def __init__(self, text: str, variables: Mapping[str, Any]) -> None:
        self.words: list[str] = WORD.findall(text)
        self._variables = variables

    def word(self) -> str:
        return self.words.pop(0)

    def takes(self, word: str) -> bool:
        """Takes the next word if it is this one, and tells whether it was."""
        is_next = self.words[:1] == [word]
        if is_next:
            self.word()
        return is_next

    def fields(self, end: str = "", *, is_pattern: bool = False) -> dict[str, Any]:
        """Takes pairs of the form `name=value`, and then the closing bracket `end`, if there is one."""
        found = {}
        while self.words[1:2] == ["="]:
            name, _ = self.word(), self.word()
            found[name] = self.value(is_pattern=is_pattern)
        if end and not self.takes(end):
            raise ValueError(f"{end} is due before {' '.join(self.words)}")
        return found

    def value(self, *, is_pattern: bool = False) -> Any:
        """Takes an object, an act, a list, a test, a variable, or else a word as JSON or as text."""
        word = self.word()
        if word == "{":
            return self.fields("}", is_pattern=is_pattern)
        if word.endswith("(") and not word.startswith('"'):
            return {"do": word[:-1], **self.fields(")")}
        if word == "[":
            items = []
            while not self.takes("]"):
                items.append(self.value(is_pattern=is_pattern))
            return items
        if word in ("~", ">", "!"):
            return self._test(word)
        if re.fullmatch(VARIABLE, word):
            known = self._look_up(word)
            # In a pattern, a variable has to be equal, so an object may have no further fields.
            return Test(repr(known), lambda value: bool(value == known)) if is_pattern else known
        try:
            plain = json.loads(word)
        except ValueError:
            plain = word
        return re.sub(VARIABLE, lambda name: str(self._look_up(name[0])), plain) if isinstance(plain, str) else plain

    def _test(self, sign: str) -> Test:
        """`~` looks for a part of a text or an item of a list, and `~~` ignores case. `>` compares numbers, and `!` negates."""
        if sign == "~" and self.takes("~"):
            sign = "~~"
        is_about_items = sign == "~" and self.words[0] == "{"
        operand = self.value(is_pattern=sign == "!" or is_about_items)
        if is_about_items:
            return Test(f"~{operand!r}", lambda value: isinstance(value, list) and any(matches(operand, item) for item in value))
        tests: dict[str, Callable[[Any], bool]] = {
            "~": lambda value: isinstance(value, str) and operand in value,
            "~~": lambda value: isinstance(value, str) and operand.lower() in value.lower(),
            ">": lambda value: value is not None and int(value) > int(operand),
            "!": lambda value: not matches(operand, value),
        }
        return Test(f"{sign}{operand!r}", tests[sign])

    def _look_up(self, path: str) -> Any:
        """The value of a path such as `$sent.id` or `$shown.messages.0`."""
        value: Any = self._variables
        for name in path[1:].split("."):
            value = value[int(name) if isinstance(value, list) else name]
        return value
