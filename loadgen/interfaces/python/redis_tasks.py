"""The workers on Redis that of_workers.py starts: `python -m redis_tasks LIST` answers jobs, and dramatiq runs `define`'s task."""

import importlib
import json
import sys
from typing import Any

from operations import REDIS_URL, load_order, r


def nothing() -> None: ...


def define() -> Any:
    """Returns the actor."""
    dramatiq = importlib.import_module("dramatiq")
    dramatiq.set_broker(importlib.import_module("dramatiq.brokers.redis").RedisBroker(url=REDIS_URL))
    return dramatiq.actor(nothing)


if __name__ == "__main__":
    while True:
        job = json.loads(r.blpop(sys.argv[1])[1])
        r.rpush(job["reply"], load_order(job["args"][0]).id)
