"""Recognizes `with` statements by the bytecode of the program's frames.

`trine._leases.scope` releases a lock whose `with` statement has ended without calling `__exit__`. It must not do so if the program calls
`__enter__` by hand, so it asks here which of the two it is dealing with.

Whatever is not recognized counts as a plain call, whose lock stays held. That may keep a lock too long, but never takes one from its holder.
"""

from __future__ import annotations

import dis
import weakref
from collections.abc import Callable
from contextlib import AsyncExitStack, ExitStack
from functools import lru_cache
from types import CodeType, FrameType

# The instructions with which the versions of Python begin a `with`.
_WITH = {dis.opmap.get(name) for name in ("SETUP_WITH", "BEFORE_WITH", "BEFORE_ASYNC_WITH", "LOAD_SPECIAL")}
# What may come between those and the store of `as`: the await of `__aenter__`, and in Python 3.14 the call of the entry.
_ENTERING = {
    "EXTENDED_ARG",
    "CALL",
    "GET_AWAITABLE",
    "LOAD_CONST",
    "YIELD_FROM",
    "SETUP_ASYNC_WITH",
    "SEND",
    "YIELD_VALUE",
    "RESUME",
    "JUMP_BACKWARD_NO_INTERRUPT",
    "END_SEND",
}
_STACK_NAMES = {ExitStack.__name__, AsyncExitStack.__name__}
STACK_ENTRIES = (ExitStack.enter_context.__code__, AsyncExitStack.enter_async_context.__code__)


def begins_with(frame: FrameType) -> bool:
    """Whether the frame is at the start of a `with`. Other code may look up `__exit__`, drop it, and look it up again later."""
    code, index = frame.f_code.co_code, frame.f_lasti
    while code[index] == dis.EXTENDED_ARG:  # Python 3.10 points at the prefix of an instruction.
        index += 2
    return code[index] in _WITH


def lifetime_of_stack(stack: object, frame: FrameType | None) -> Callable[[], bool] | None:
    """For the stack of a `with ExitStack() as name` or its async form, a function that tells whether the program may still rely on what it has entered.

    Such a stack has lost an exit if it is gone without having called it. Any other stack, such as that of `pop_all`, may be dropped on purpose.
    """
    while frame and not _has_block_of(stack, frame):
        frame = frame.f_back
    state = vars(stack)  # It outlives the stack, and `pop_all` replaces its callbacks.
    if frame is None or "_exit_callbacks" not in state:
        return None
    weak_stack = weakref.ref(stack)
    weak_callbacks = weakref.ref(state["_exit_callbacks"])

    def lasts() -> bool:
        if weak_stack() is not None:
            return True
        has_passed_exits_on = state["_exit_callbacks"] is not weak_callbacks()
        return has_passed_exits_on

    return lasts


def _has_block_of(stack: object, frame: FrameType) -> bool:
    """Whether this frame has made the stack in a `with ExitStack() as name`."""
    makes_stacks = not _STACK_NAMES.isdisjoint(frame.f_code.co_names)
    return makes_stacks and any(frame.f_locals.get(name) is stack for name in _with_targets(frame.f_code))


@lru_cache(maxsize=256)
def _with_targets(code: CodeType) -> set[str]:
    """The variables to which only `with ... as` assigns."""
    of_with = set[str]()
    of_others = set[str]()
    follows_with = False
    for instruction in dis.get_instructions(code):
        if instruction.opname.startswith("STORE_"):
            # Python 3.13 merges a store with the next instruction.
            variable = instruction.argval[0] if isinstance(instruction.argval, tuple) else instruction.argval
            if follows_with:
                of_with.add(variable)
            else:
                of_others.add(variable)
        if instruction.opname not in _ENTERING:
            follows_with = instruction.opcode in _WITH
    return of_with - of_others
