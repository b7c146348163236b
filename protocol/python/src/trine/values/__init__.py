"""Arguments and results as JSON and back: a value arrives equal, or its sender gets an error.
`docs/reference/task-format.md` has the format.

    hints         an annotation as the classes that it admits
    classes       what is known about the classes of the standard library and attrs
    constructors  which of them only store their fields
    models        the classes of pydantic and msgspec
    schemas       which values of a pydantic model cannot change on their way
    compiled      what readers and writers are compiled with
    text          JSON text
    read, build   JSON as a value: which class, and how it is made
    unknown       the fields of JSON that a class lacks
    untagged      a value as JSON for any reader
    convert       a value as the class that its annotation asks for
    same          whether a value has arrived equal
    write, parts  a value as JSON, and the check of the way back
    calls         the same for the parameters and the result of a function

pydantic and msgspec convert their own models. Neither can do the rest: they cannot tell two dataclasses of one shape apart, and the package
runs without them.
"""

from .calls import Arguments, Calls
from .hints import Kind, module_of, signature_of
from .read import load, read, read_stored
from .text import Written
from .unknown import UnknownField, UnknownMember
from .write import write, write_anyhow

__all__ = [
    "Arguments", "Calls", "Kind", "UnknownField", "UnknownMember", "Written",
    "load", "module_of", "read", "read_stored", "signature_of", "write", "write_anyhow",
]
