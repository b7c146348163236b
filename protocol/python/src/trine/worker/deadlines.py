"""The times of a drain without an explicit grace period, in seconds after the request to stop.

Kubernetes, ECS and Heroku send SIGKILL after 30 seconds. With an explicit grace period, each stage has only its own limit.
"""

from __future__ import annotations

# The jobs are interrupted, and have 5 seconds to clean up.
GRACE_S = 20.0
# The supervisor kills its processes, and gives their jobs back.
KILL_S = 25.5
# A worker stops waiting for its reports and its hooks.
GIVE_UP_S = 26.5
# `trine-worker` exits, whatever it is waiting for. On a busy machine, the signal and the exit can take another second.
EXIT_S = 27.0


def grace_s(chosen: float | None) -> float:
    return GRACE_S if chosen is None else chosen
