"""Tells a condition that is left out from one whose value is missing.

`t.try_lock` gives None if the lock is not free. If `if_token=None` meant no condition, passing that on would make the write succeed exactly
when it must not. So the default of a condition is `LEFT_OUT`, and None is refused.
"""

from __future__ import annotations

from typing import Any


class _LeftOut:
    def __bool__(self) -> bool:
        return False

    def __repr__(self) -> str:
        return "LEFT_OUT"


# It is false, so code behind `check_conditions` treats it like None.
LEFT_OUT: Any = _LeftOut()


def missing_value(name: str, value: object) -> ValueError:
    return ValueError(f"`{name}` is {value!r}: give it a value, or leave it out to do without it")


def check_conditions(**conditions: object) -> None:
    for name, value in conditions.items():
        if not value and value is not LEFT_OUT:
            raise missing_value(name, value)
