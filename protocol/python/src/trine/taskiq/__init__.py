"""A broker and a result backend for taskiq.

    t = trine.connect()
    broker = TrineBroker(t).with_result_backend(TrineResultBackend(t))
"""

from .broker import TrineBroker
from .results import NoResult, TrineResultBackend

__all__ = ["NoResult", "TrineBroker", "TrineResultBackend"]
