"""A message of kombu as the body of a Trine message: one line of JSON, and then the payload as its serializer wrote it.

The line begins with the task's name, where searches and the console look for it. Trine's own headers are too small for Celery's.
"""

from __future__ import annotations

import zlib
from dataclasses import dataclass
from datetime import datetime
from typing import Any

from kombu.utils import json

from .. import wire
from .._cache.parts import check_size, compress

_encode_json = json.JSONEncoder(separators=(",", ":")).encode


@dataclass
class Envelope:
    payload: bytes
    content_type: str | None
    content_encoding: str | None
    headers: dict[str, Any]
    properties: dict[str, Any]
    exchange: str = ""
    routing_key: str = ""
    is_revoked: bool = False
    may_be_second: bool = False
    """It was sent so late that the cluster may have forgotten an earlier attempt."""

    @property
    def task(self) -> str | None:
        return self.headers.get("task")

    @property
    def is_control(self) -> bool:
        """Whether this is a control command, or the reply to one."""
        return self.exchange.endswith(".pidbox")

    @property
    def is_result(self) -> bool:
        """Whether the backend `rpc://` has sent this."""
        return not self.task and "correlation_id" in self.properties and "reply_to" not in self.properties

    @property
    def is_sent_event(self) -> bool:
        """Whether this is the event of `task_send_sent_event`. A producer does not know the name of its exchange."""
        return self.routing_key == "task.sent" and bool(self.exchange) and "hostname" in self.headers and not self.task

    @property
    def eta(self) -> datetime | None:
        """Only the worker knows what a time without a zone means, so such a task waits there."""
        if not (text := self.headers.get("eta")):
            return None
        try:
            eta = datetime.fromisoformat(text)
        except (TypeError, ValueError):
            return None
        return eta if eta.tzinfo else None

    def encode(self) -> bytes:
        """The body may still be above the cluster's limit: see `large`."""
        line = self._line(is_deflated=False)
        if len(line) + len(self.payload) <= wire.VALUE_BYTES_MAX:
            return line + self.payload
        what = f"the message for '{self.task or self.exchange}'"
        check_size(line, f"the header of {what}")
        return self._line(is_deflated=True) + compress(self.payload, what)

    def _line(self, *, is_deflated: bool) -> bytes:
        fields = {
            "task": self.task,
            "headers": self.headers,
            "properties": self.properties,
            "content": (self.content_type, self.content_encoding),
            "route": (self.exchange, self.routing_key),
            "revoked": self.is_revoked,
            "second": self.may_be_second,
            "deflated": is_deflated,
        }
        return f"{_encode_json(fields)}\n".encode()

    @classmethod
    def decode(cls, body: bytes) -> Envelope:
        """Raises `ValueError` for a body that another kind of producer has sent."""
        line, _, payload = body.partition(b"\n")
        try:
            fields = json.loads(line)
            content_type, content_encoding = fields["content"]
            exchange, routing_key = fields["route"]
            if fields["deflated"]:
                payload = zlib.decompress(payload)
            headers, properties = dict(fields["headers"]), dict(fields["properties"])
            return cls(payload, content_type, content_encoding, headers, properties, exchange, routing_key, fields["revoked"], fields["second"])
        except Exception as error:  # Programs can register their own decoders for JSON.
            raise ValueError(f"not a message of trine.celery: {error!r:.100}") from error
