"""Compiles a test from pydantic's core schema of a model. A value that passes is sure to arrive equal, so it need not be read back.

The schema alone does not say that, because pydantic does not validate an assignment or `model_construct`. So the test looks at the class
and the limits of each field's value. It also fails for a number that pydantic spells otherwise than Python.

Only what is listed here is trusted. With anything else in its schema, such as a validator or an option of a newer pydantic, each value of
a model fails the test and is read back.
"""

from __future__ import annotations

import enum
from collections.abc import Callable, Mapping
from datetime import date, datetime
from decimal import Decimal
from typing import Any
from uuid import UUID

from .classes import OF_JSON
from .compiled import function_of

Schema = Mapping[str, Any]

# pydantic reads JSON only to a depth of 200. This limit also ends a model that contains itself.
DEPTH_MAX = 24

_BOUNDS = {"gt": "{0} > {1}", "ge": "{0} >= {1}", "lt": "{0} < {1}", "le": "{0} <= {1}"}
_LENGTHS = {"min_length": "len({0}) >= {1}", "max_length": "len({0}) <= {1}"}
# The entries that a schema may have beside `_HARMLESS`, by its type.
_UNDERSTOOD: dict[str, set[str]] = {
    "bool": set(),
    "int": {*_BOUNDS},
    "float": {*_BOUNDS},
    "str": {*_LENGTHS},
    "uuid": set(),
    "decimal": set(),
    "date": set(),
    "datetime": {"microseconds_precision"},
    "literal": {"expected"},
    "enum": {"cls", "members", "sub_type"},
    "nullable": {"schema"},
    "list": {"items_schema", *_LENGTHS},
    "dict": {"keys_schema", "values_schema"},
    "default": {"schema", "default", "default_factory", "default_factory_takes_data"},
    "model": {"cls", "schema", "config", "generic_origin"},
    "model-fields": {"fields", "model_name"},
    "model-field": {"schema", "validation_alias", "serialization_alias"},
    "definitions": {"schema", "definitions"},
    "definition-ref": {"schema_ref"},
}
_HARMLESS = {"type", "ref", "metadata", "frozen"}
# These are harmless if they are false or empty.
_SWITCHES = {"custom_init", "root_model", "computed_fields"}
_HARMLESS_CONFIG = {"title", "from_attributes", "populate_by_name", "validate_by_name", "serialize_by_alias", "hide_input_in_errors"}
_HARMLESS_SETTINGS = [("validate_by_alias", True), ("extra_fields_behavior", "ignore"), ("extra_fields_behavior", "forbid")]
_SCALARS = {
    "bool": "type({0}) is bool",
    # CPython has a fast comparison for the numbers below 2**30.
    "int": "type({0}) is int and (0 <= {0} and {0} < 10**9 or {0}.bit_length() <= 64)",
    "float": "type({0}) is float and (1e-4 <= {0} and {0} < 1e16 or {0} == 0.0 or -1e16 < {0} <= -1e-4)",
    "str": "type({0}) is str",
    "uuid": "type({0}) is UUID",
    "decimal": "type({0}) is Decimal and {0}.is_finite()",
    "date": "type({0}) is date",
    "datetime": "type({0}) is datetime and not {0}.utcoffset()",
}


class _Untrusted(Exception):
    pass


def exactness_of(schema: Schema, *, allows_unset: bool) -> Callable[[Any], bool]:
    """The test for the class with this schema. `allows_unset`: a field that was never set may pass, if it has its default."""
    try:
        return _Compiler(allows_unset).test_of(schema, 0)
    except _Untrusted:
        return lambda _: False


def repeats_an_alias(schema: Any) -> bool:
    """Whether a model within the schema writes two of its fields under one name."""
    if isinstance(schema, list):
        return any(map(repeats_an_alias, schema))
    if not isinstance(schema, Mapping):
        return False
    if schema.get("type") == "model-fields":
        fields = schema["fields"]
        return len(set(_written_names(fields))) < len(fields) or repeats_an_alias(list(fields.values()))
    return repeats_an_alias([inner for name, inner in schema.items() if name.endswith("schema") or name in ("definitions", "choices")])


def _written_names(fields: Mapping[str, Schema]) -> list[str]:
    return [field.get("serialization_alias", name) for name, field in fields.items()]


def _unless(condition: str) -> str:
    return f"if not ({condition}): return False"


def _require(condition: object) -> None:
    if not condition:
        raise _Untrusted


def _understood(schema: Schema, *types: str) -> Schema:
    """The schema, if it has only known entries and, if any are given, one of these types."""
    _require(schema["type"] in (types or _UNDERSTOOD))
    entries = {name for name, setting in schema.items() if name not in _SWITCHES or setting}
    _require(entries - _HARMLESS <= _UNDERSTOOD[schema["type"]])
    return schema


class _Compiler:
    def __init__(self, allows_unset: bool) -> None:
        self._allows_unset = allows_unset
        self._constants: dict[str, Any] = {cls.__name__: cls for cls in (UUID, Decimal, date, datetime)}
        self._definitions: dict[str, Schema] = {}
        self._tests: dict[tuple[int, int, bool], Callable[[Any], bool]] = {}

    def test_of(self, schema: Schema, depth: int, *, for_all: bool = False) -> Callable[[Any], bool]:
        """for_all: The function tests all values of a collection, which saves a call for each."""
        _require(depth < DEPTH_MAX)
        match _understood(schema)["type"]:
            case "definitions":
                self._definitions |= {definition["ref"]: definition for definition in schema["definitions"]}
                return self.test_of(schema["schema"], depth, for_all=for_all)
            case "definition-ref":
                _require(schema["schema_ref"] in self._definitions)
                return self.test_of(self._definitions[schema["schema_ref"]], depth + 1, for_all=for_all)
        key = (id(schema), depth, for_all)
        if key not in self._tests:
            body = self._model(schema, depth) if schema["type"] == "model" else [_unless(self._condition(schema, "value", depth))]
            if for_all:
                body = ["for value in values:", *(f"    {line}" for line in body)]
            self._tests[key] = function_of("values" if for_all else "value", [*body, "return True"], self._constants)
        return self._tests[key]

    def _constant(self, value: object) -> str:
        name = f"constant{len(self._constants)}"
        self._constants[name] = value
        return name

    def _model(self, schema: Schema, depth: int) -> list[str]:
        for option, setting in schema.get("config", {}).items():
            _require(option in _HARMLESS_CONFIG or (option, setting) in _HARMLESS_SETTINGS)
        _require(schema["cls"].__new__ is object.__new__)  # A reader calls it, although the schema does not say so.
        fields = _understood(schema["schema"], "model-fields")["fields"]
        _require(_is_each_name_read_as_written(fields))
        body = [_unless(f"type(value) is {self._constant(schema['cls'])} and {self._has_no_extra(fields)}")]
        body += ["fields = value.__dict__", _unless(f"len(fields) == {len(fields)}")]
        for name, field in fields.items():
            inner, is_default = _understood(field, "model-field")["schema"], "False"
            if inner["type"] == "default":
                inner, is_default = inner["schema"], self._is_default(_understood(inner))
            body += [f"try: part = fields[{name!r}]", "except KeyError: return False", _unless(self._condition(inner, "part", depth))]
            if self._allows_unset:  # A field that was never set is not written, so it arrives as its default.
                body.append(_unless(f"{is_default} or {name!r} in value.__pydantic_fields_set__"))
        return body

    def _has_no_extra(self, fields: Mapping[str, Schema]) -> str:
        """Extra fields count as given, even in a model that usually has none."""
        given = "value.__pydantic_fields_set__"
        if self._allows_unset:
            return f"{given} <= {self._constant(set(fields))}"
        # If no field has a default, each was given. It is then enough to count them, which is faster.
        are_required = all(field["schema"]["type"] != "default" for field in fields.values())
        return f"len({given}) == {len(fields)}" if are_required else f"{given} == {self._constant(set(fields))}"

    def _is_default(self, schema: Schema) -> str:
        default, factory = schema.get("default", ...), schema.get("default_factory")
        if type(default) in OF_JSON or isinstance(default, enum.Enum):
            return f"part is {self._constant(default)}"
        for cls in (list, dict):
            if factory is cls or (type(default) is cls and not default):
                return f"(type(part) is {cls.__name__} and not part)"
        return "False"

    def _condition(self, schema: Schema, name: str, depth: int) -> str:
        """An expression that tests the variable `name`."""
        conditions = [self._condition_of_type(_understood(schema), name, depth)]
        for entry, comparison in (_BOUNDS | _LENGTHS).items():
            if entry in schema:
                limit = schema[entry]
                _require(type(limit) in (int, float) and abs(limit) < 2**53)
                conditions.append(comparison.format(name, repr(limit)))
        return f"({' and '.join(conditions)})"

    def _condition_of_type(self, schema: Schema, name: str, depth: int) -> str:
        match schema:
            case {"type": scalar} if scalar in _SCALARS:
                return _SCALARS[scalar].format(name)
            case {"type": "nullable", "schema": inner}:
                return f"({name} is None or {self._condition(inner, name, depth)})"
            case {"type": "list", "items_schema": items}:
                return f"type({name}) is list and {self._constant(self.test_of(items, depth + 1, for_all=True))}({name})"
            case {"type": "dict", "keys_schema": {"type": "str"} as keys, "values_schema": values}:
                are_keys, are_values = (self._constant(self.test_of(inner, depth + 1, for_all=True)) for inner in (keys, values))
                return f"type({name}) is dict and {are_keys}({name}) and {are_values}({name}.values())"
            case {"type": "literal", "expected": expected} if {*map(type, expected)} == {str}:
                return f"type({name}) is str and {name} in {self._constant(set(expected))}"
            case {"type": "enum", "cls": cls, "members": members} if _are_plain_members(cls, members):
                return f"id({name}) in {self._constant(set(map(id, members)))}"
            case {"type": "model" | "definition-ref"}:
                return f"{self._constant(self.test_of(schema, depth + 1))}({name})"
        raise _Untrusted


def _is_each_name_read_as_written(fields: Mapping[str, Schema]) -> bool:
    """Whether each field is written with the alias by which it is read, and no other field could be read from that."""
    aliases = _written_names(fields)
    are_read = aliases == [field.get("validation_alias", name) for name, field in fields.items()]
    is_name_of_another = any(alias != name and alias in fields for name, alias in zip(fields, aliases))
    return are_read and len(set(aliases)) == len(fields) and not is_name_of_another


def _are_plain_members(cls: type, members: list[Any]) -> bool:
    values = [member.value for member in members]
    are_texts = all(type(value) is str for value in values)
    are_small_numbers = all(type(value) is int and abs(value) < 2**63 for value in values)
    # A member that is a `str` or an `int` itself may have another value.
    is_own_value = not issubclass(cls, (str, int, float)) or members == values
    return (are_texts or are_small_numbers) and is_own_value
