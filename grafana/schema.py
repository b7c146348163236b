#!/usr/bin/env python3
"""Holds the dashboards against Grafana's own schema, as its foundation SDK has it. Prints each defect, and fails if there is one.

The SDK reads leniently: it drops what it does not know, and keeps a value of any type. So a field is unknown if the SDK does not write it
back, and each value that it has read is compared with the annotation of its attribute.
"""

import enum
import json
import sys
import types
import typing
from collections.abc import Iterator
from pathlib import Path
from typing import Any

from grafana_foundation_sdk.cog import plugins, runtime
from grafana_foundation_sdk.cog.encoder import JSONEncoder
from grafana_foundation_sdk.models.dashboard import Dashboard, Panel


def dropped(given: Any, kept: Any, path: str) -> Iterator[str]:
    """The paths at which the SDK writes something else than it has read."""
    if isinstance(given, dict) and isinstance(kept, dict):
        for name, value in given.items():
            if name in kept:
                yield from dropped(value, kept[name], f"{path}/{name}")
            elif value is not None and value != []:
                yield f"{path}/{name} is unknown"
    elif isinstance(given, list) and isinstance(kept, list):
        for index, (one, other) in enumerate(zip(given, kept, strict=True)):
            yield from dropped(one, other, f"{path}/{index}")
    elif given != kept:
        yield f"{path} is {given!r}, and not {kept!r}"


def fits(value: Any, kind: Any) -> bool:
    origin, parts = typing.get_origin(kind), typing.get_args(kind)
    if origin in (typing.Union, types.UnionType):
        return any(fits(value, part) for part in parts)
    if origin is typing.Literal:
        return value in parts
    if origin is list:
        return isinstance(value, list) and all(fits(item, parts[0]) for item in value)
    if origin is dict:
        return isinstance(value, dict) and all(fits(item, parts[1]) for item in value.values())
    if issubclass(kind, enum.Enum):
        return any(value == case.value for case in kind)
    if kind in (int, float):
        return type(value) in (int, kind)
    return isinstance(value, kind)


def mistyped(model: Any, path: str) -> Iterator[str]:
    """The values that their attribute does not allow, and the plugins that the SDK would not look into."""
    if isinstance(model, list):
        for index, item in enumerate(model):
            yield from mistyped(item, f"{path}/{index}")
    elif isinstance(model, runtime.UnknownDataquery):
        yield f"{path} has an unknown kind of data source"
    elif isinstance(model, Panel) and runtime.panelcfg_config(model.type_val) is None:
        yield f"{path} has the unknown type {model.type_val!r}"
    elif hasattr(model, "to_json"):
        for name, kind in typing.get_type_hints(type(model)).items():
            value = getattr(model, name)
            if not fits(value, kind):
                yield f"{path}/{name} cannot be {value!r}"
            yield from mistyped(value, f"{path}/{name}")


def defects(text: str) -> list[str]:
    model = Dashboard.from_json(json.loads(text))
    return [*dropped(json.loads(text), json.loads(json.dumps(model, cls=JSONEncoder)), ""), *mistyped(model, "")]


def main() -> None:
    plugins.register_default_plugins()
    texts = {path.name: path.read_text(encoding="utf-8") for path in sorted(Path(__file__).with_name("dashboards").glob("*.json"))}
    found = [f"{name}: {defect}" for name, text in texts.items() for defect in defects(text)]
    # Another version of the SDK might read so leniently that everything passes.
    mistakes = {'"legendFormat"': '"legend"', '"fillOpacity"': '"fill"', '"bottom"': '"below"', '"timeseries"': '"lines"', '"w": 8': '"w": "8"'}
    for right, wrong in mistakes.items():
        if not defects(texts["queues.json"].replace(right, wrong, 1)):
            found.append(f"the check misses {wrong} in place of {right}")
    sys.exit("\n".join(found) or 0)


if __name__ == "__main__":
    main()
