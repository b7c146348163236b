"""The feature level that this package needs, and the error for a cluster that lacks it."""

from __future__ import annotations

from .. import wire
from ..errors import InvalidArgument, TrineError, UnknownCommand

LEVEL_MIN = 6
ADVICE = "upgrade the nodes first, then run `trine cluster upgrade`"


def needs_upgrade(error: BaseException) -> bool:
    """Whether a request has failed only because the node or the feature level of its cluster lacks it."""
    return isinstance(error, UnknownCommand) or (isinstance(error, InvalidArgument) and error.reason == "needs_level")


def with_advice(error: TrineError) -> TrineError:
    """An error for which `needs_upgrade` holds, as the program gets it."""
    return type(error)(f"the cluster is too old for this package: {ADVICE}; the node says: {error.message}", 0, error.reason)


def too_old(finding: str) -> InvalidArgument:
    return InvalidArgument(f"this package needs feature level {LEVEL_MIN}, and {finding}: {ADVICE}", 0, "needs_level")


def check_node(status: wire.NodeStatus) -> None:
    """Refuses a node that cannot reach `LEVEL_MIN`. Its errors would lack their reasons, so the package would misjudge them."""
    if status.build.level_max < LEVEL_MIN:
        raise too_old(f"{status.node} runs Trine {status.version}")
