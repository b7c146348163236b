"""Parses the URL of a Celery broker or result backend, such as `trine://:TOKEN@node1/node2/node3?prefix=shop.`.

Slashes separate the nodes, because Celery parses the URL to hide its password, and fails on a list of ports with commas.
"""

from __future__ import annotations

import re
from typing import NamedTuple
from urllib.parse import parse_qsl, unquote

from celery.exceptions import ImproperlyConfigured  # type: ignore[import-untyped]

FORM = "trine://[:TOKEN@]HOST[:PORT][/HOST[:PORT]...][?tls_dir=PATH&credentials_file=PATH&prefix=TEXT&priorities=redis]"
OPTIONS = ("tls_dir", "credentials_file", "prefix", "priorities")
NODE = re.compile(r"(?P<host>[\w.-]+|\[[0-9a-fA-F:.]+\])(:(?P<port>\d+))?")
URL = re.compile(r"trine://((?P<user>[^:/?@]*)(:(?P<token>[^/?@]*))?@)?(?P<nodes>[^?]*)(\?(?P<query>.*))?")


class Url(NamedTuple):
    """Whatever is empty comes from the environment, as for `trine.connect`."""

    endpoints: str
    credentials: str
    tls_dir: str = ""
    credentials_file: str = ""
    prefix: str = ""
    priorities: str = ""


def wrong_url(why: str) -> Exception:
    """The error does not repeat the URL, which may have a token."""
    error: Exception = ImproperlyConfigured(f"wrong URL for Trine: {why}. The form is {FORM}, as in trine://node1:4101/node2:4101/node3:4101")
    return error


def parse(text: str) -> Url:
    parts = URL.fullmatch(text)
    if not parts:
        raise wrong_url("it has to begin with trine://, also for TLS")
    if parts["user"]:
        raise wrong_url("it takes no user name, and a token follows a colon")
    nodes = [node for node in parts["nodes"].split("/") if node]
    for number, node in enumerate(nodes, 1):
        address = NODE.fullmatch(node)
        if not address or not 0 < int(address["port"] or 1) < 2**16:
            raise wrong_url(f"node {number} is not HOST or HOST:PORT (put slashes between nodes, and percent-encode a token)")
        if address["host"].isdecimal():
            raise wrong_url("there are no database numbers, so keep applications apart with a prefix")
    options = dict(parse_qsl(parts["query"] or "", keep_blank_values=True))
    for name, value in options.items():
        if name not in OPTIONS or not value:
            raise wrong_url(f"the option '{name}' is {'empty' if name in OPTIONS else 'unknown'}")
    if options.get("priorities") not in (None, "redis", "rabbitmq"):
        raise wrong_url("priorities is 'redis' (the lowest number first) or 'rabbitmq' (the highest first)")
    return Url(",".join(nodes), unquote(parts["token"] or ""), **options)


def with_token(text: str, token: str) -> str:
    """The URL with another token, or without one."""
    return re.sub(r"://([^/?@]*@)?", lambda _: f"://:{token}@" if token else "://", text, count=1)
