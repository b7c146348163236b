"""The URL of a Celery broker or result backend. It is the client's (see `trine._client.url`), with the errors that Celery expects."""

from __future__ import annotations

import re

from celery.exceptions import ImproperlyConfigured  # type: ignore[import-untyped]

from .._client import url as client_url
from .._client.url import Url

__all__ = ["Url", "parse", "with_token", "wrong_url"]


def wrong_url(why: str) -> Exception:
    """The error does not repeat the URL, which may have a token."""
    error: Exception = ImproperlyConfigured(str(client_url.WrongUrl(why)))
    return error


def parse(text: str, default_prefix: str = "", default_token: str = "") -> Url:
    """The prefix of the result includes the number."""
    try:
        url = client_url.parse(text)
        url = client_url.completed(url._replace(credentials=url.credentials or default_token))
    except client_url.WrongUrl as error:
        raise ImproperlyConfigured(str(error)) from None
    url = url._replace(prefix=url.prefix or default_prefix)
    return url._replace(prefix=url.prefix_with_number, number=0)


def with_token(text: str, token: str) -> str:
    """The URL with another token, or without one."""
    return re.sub(r"://([^/?@]*@)?", lambda _: f"://:{token}@" if token else "://", text, count=1)
