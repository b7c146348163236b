"""The classes of pydantic and msgspec, which their library converts. It is imported only for such a class, so it is no dependency."""

from __future__ import annotations

import functools
import importlib
import json
import re
from collections.abc import Callable
from contextlib import suppress
from typing import Any

from .classes import COLLECTIONS, OF_JSON, base_of, by_class, is_pydantic_model, record_of, state_of
from .compiled import Table
from .same import same
from .schemas import exactness_of, repeats_an_alias
from .text import parse, text_of, unparsed

# The end of a number with an exponent. It may also be found in a text.
_EXPONENT = re.compile(r"e[-+]?[0-9]+(?:[,\]}]|$)")


class Pydantic:
    def __init__(self, cls: Any) -> None:
        pydantic = importlib.import_module("pydantic")
        self._adapter = pydantic.TypeAdapter(cls)
        self._refusal = pydantic.ValidationError

    def whole(self, value: object) -> Any:
        """The JSON with all fields, for readers in any language."""
        return json.loads(self._adapter.dump_json(value, by_alias=True))

    @functools.cached_property
    def _is_exact_and_complete(self) -> Callable[[Any], bool]:
        return exactness_of(self._adapter.core_schema, allows_unset=False)

    @functools.cached_property
    def _is_exact(self) -> Callable[[Any], bool]:
        return exactness_of(self._adapter.core_schema, allows_unset=True)

    @functools.cached_property
    def _repeats_an_alias(self) -> bool:
        return repeats_an_alias(self._adapter.core_schema)

    def write(self, value: object) -> tuple[str, bool]:
        """A model's JSON, with aliases unless it then would not arrive equal, and whether it does. Unset fields stay unset if they can."""
        # pydantic takes twice as long if it has to look for unset fields.
        is_complete = self._is_exact_and_complete(value)
        if is_complete or self._is_exact(value):
            return self._adapter.dump_json(value, by_alias=True, exclude_unset=not is_complete).decode(), True
        options = {"exclude_unset": not _has_made_default(value), "round_trip": True, "warnings": False}
        for by_alias in (True, False):
            text = self._adapter.dump_json(value, by_alias=by_alias, **options).decode()
            # pydantic spells some floats otherwise than Python, and can be told to write infinity.
            has_odd_float = "0.0000" in text or "Infinity" in text or "NaN" in text or _EXPONENT.search(text)
            if has_odd_float or self._repeats_an_alias:
                text = text_of(parse(text))
            with suppress(ValueError):
                if same(value, self.load(text)):
                    return text, True
        return text, False

    def read(self, plain: object) -> Any:
        return self.load(unparsed(plain))

    def load(self, text: str | bytes) -> Any:
        try:
            return self._adapter.validate_json(text)
        except ValueError as error:
            try:
                # A model may write other aliases than it reads.
                return self._adapter.validate_json(text, by_alias=False, by_name=True)
            except (TypeError, ValueError):  # pydantic has these options from 2.11 on
                raise error from None

    def read_stored(self, plain: object, dropped: list[str]) -> Any:
        """Overrides `extra="forbid"`, and adds the fields that it has forbidden to `dropped`."""
        try:
            return self.read(plain)
        except self._refusal as error:
            text = unparsed(plain)
            # The override applies to each model within, and one that allows extra fields must not lose them.
            # The text matches `extra_behavior` and `extra_fields_behavior` at any depth of the schema.
            keeps_extra = "behavior': 'allow'" in repr(self._adapter.core_schema)
            with suppress(TypeError):  # pydantic has the option `extra` from 2.12 on
                # The JSON may use aliases or field names. Under the wrong naming, a field would count as extra and get its default,
                # so the naming with the fewest extra fields wins.
                namings = [(self._forbidden(text, naming), naming) for naming in ({}, {"by_alias": False, "by_name": True})]
                forbidden, naming = min(namings, key=lambda pair: len(pair[0]))
                dropped += forbidden
                return self._adapter.validate_json(text, extra="allow" if keeps_extra else "ignore", **naming)
            raise error from None

    def _forbidden(self, text: str, naming: dict[str, bool]) -> list[str]:
        try:
            self._adapter.validate_json(text, **naming)
        except self._refusal as error:
            return [str(found["loc"][-1]) for found in error.errors() if found["type"] in ("extra_forbidden", "unexpected_keyword_argument")]
        return []


def _has_made_default(value: Any) -> bool:
    """Whether a field in a model has a default that the worker would make again, such as the time of day."""
    return _SEARCHES[type(value)](value)


def _search_for_made_default(cls: Any) -> Callable[[Any], bool]:
    if is_pydantic_model(cls):
        return functools.partial(_in_model, dict(cls.model_fields))
    if issubclass(cls, COLLECTIONS):
        return _in_any
    if issubclass(cls, dict):
        return lambda value: _in_any(value.values())
    return lambda value: _in_any((state_of(value) or {}).values())


_SEARCHES = Table(_search_for_made_default)


def _in_model(fields: dict[str, Any], model: Any) -> bool:
    given = model.__pydantic_fields_set__
    if not given.issuperset(fields):
        for name, field in fields.items():
            if name in given:
                continue
            if field.default_factory not in (None, list, dict, set):
                return True
            # A default that was changed in place, such as a list with a new item, still counts as unset.
            default = field.default if type(field.default) in OF_JSON else field.get_default(call_default_factory=True)
            if getattr(model, name, None) != default:
                return True
    has_more = model.__pydantic_extra__ or model.__pydantic_private__
    return _in_any((state_of(model) or {}).values() if has_more else model.__dict__.values())


def _in_any(parts: Any) -> bool:
    for part in parts:
        if type(part) not in OF_JSON and _SEARCHES[type(part)](part):
            return True
    return False


class Msgspec:
    def __init__(self, cls: Any) -> None:
        self._json = importlib.import_module("msgspec.json")
        self._cls = cls

    def whole(self, value: object) -> Any:
        return json.loads(self._json.encode(value))

    def write(self, value: object) -> tuple[str, bool]:
        """A model's JSON, and whether it arrives equal."""
        text = text_of(self.whole(value))
        with suppress(ValueError):
            return text, same(value, self.load(text))
        return text, False

    def read(self, plain: object) -> Any:
        return self.load(unparsed(plain))

    def load(self, text: str | bytes) -> Any:
        return self._json.decode(text, type=self._cls)


@by_class
def library_of(cls: type) -> Pydantic | Msgspec | None:
    """The library that converts a class."""
    if hasattr(cls, "__struct_fields__"):
        return Msgspec(cls)
    is_pydantic = hasattr(cls, "__get_pydantic_core_schema__") and record_of(cls) is None and base_of(cls) is None
    return Pydantic(cls) if is_pydantic else None
