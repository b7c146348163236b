"""The URL of a cluster, such as `trine://:TOKEN@node1/node2/node3?prefix=shop.`, which the client and all adapters take.

Slashes separate the nodes, because Celery parses the URL to hide its password, and fails on a list of ports with commas.
No error repeats any text of the URL, since a token that lacks its percent-encoding can end up in any part of it.
"""

from __future__ import annotations

import os
import re
from collections.abc import Iterable
from typing import Any, NamedTuple
from urllib.parse import parse_qsl, unquote

# The addresses that `trine up` uses.
ENDPOINTS = "127.0.0.1:4101,127.0.0.1:4102,127.0.0.1:4103"
FORM = "trine://[:TOKEN@]HOST[:PORT][/HOST[:PORT]...][/NUMBER][?tls_dir=PATH&credentials_file=PATH&prefix=TEXT&priorities=redis]"
OPTIONS = ("tls_dir", "credentials_file", "prefix", "priorities")
NODE = re.compile(r"(?P<host>[\w.-]+|\[[0-9a-fA-F:.]+\])(:(?P<port>\d+))?")
URL = re.compile(r"trine://((?P<user>[^:/?@]*)(:(?P<token>[^/?@]*))?@)?(?P<nodes>[^?]*)(\?(?P<query>.*))?")
NUMBERED = re.compile(r"(.*)/([0-9]{1,9})")


class Url(NamedTuple):
    """Whatever is empty comes from the environment, as for `trine.connect`."""

    endpoints: str
    credentials: str = ""
    tls_dir: str = ""
    credentials_file: str = ""
    prefix: str = ""
    priorities: str = ""
    number: int = 0
    """Stands where a URL of Redis has the number of its database."""

    def __repr__(self) -> str:
        return f"Url({self.endpoints!r}, prefix={self.prefix!r}, number={self.number})"

    @property
    def prefix_with_number(self) -> str:
        """What begins the names of Celery and taskiq. The number keeps applications apart, as a database of Redis does."""
        return f"{self.prefix}db{self.number}." if self.number else self.prefix

    def connect_options(self, **given: Any) -> dict[str, Any]:
        """The arguments of `trine.connect` for this URL. Those that are given beside it take precedence."""
        options = {**given, "endpoints": self.endpoints}
        if self.tls_dir and not given.get("tls_dir"):
            options["tls_dir"] = self.tls_dir
        if (self.credentials or self.credentials_file) and not (given.get("credentials") or given.get("credentials_file")):
            options.update(credentials=self.credentials, credentials_file=self.credentials_file)
        return options

    def adapter_options(self, **given: Any) -> dict[str, Any]:
        """As `connect_options`, for a framework's adapter. By default, its cache requests fail over even if the URL has only one node."""
        return self.connect_options(**{"cache_any": True, **given})


class WrongUrl(ValueError):
    def __init__(self, why: str) -> None:
        super().__init__(f"wrong URL for Trine: {why}. The form is {FORM}, as in trine://node1:4101/node2:4101/node3:4101")


def locate(endpoints: str | Iterable[str]) -> Url:
    """Reads a URL, or addresses in a list or with commas. If they name no node, the variable TRINE_ENDPOINTS does, in either form."""
    return completed(_read(endpoints))


def completed(given: Url) -> Url:
    """Fills in what a URL without nodes leaves to TRINE_ENDPOINTS. One that has nodes may be another cluster's, and takes nothing from there."""
    if given.endpoints:
        return given
    variable = _read(os.environ.get("TRINE_ENDPOINTS", ""))
    if given.credentials or given.credentials_file:
        variable = variable._replace(credentials="", credentials_file="")
    merged = Url._make(own or other for own, other in zip(given, variable))
    return merged._replace(endpoints=merged.endpoints or ENDPOINTS)


def _read(endpoints: str | Iterable[str]) -> Url:
    listed = [endpoints] if isinstance(endpoints, str) else list(endpoints)
    if not all(isinstance(endpoint, str) for endpoint in listed):
        raise TypeError('the endpoints are a URL, or texts such as "node1:4101"')
    text = ",".join(listed).strip()
    if not re.search("[/@;?]", text):
        return Url(text)
    if len(listed) > 1:
        raise WrongUrl("a list has only addresses, and one URL names all nodes")
    return parse(text)


def parse(text: str) -> Url:
    parts = URL.fullmatch(text)
    if not parts:
        raise WrongUrl("it has to begin with trine://, also for TLS")
    if parts["user"]:
        raise WrongUrl("it takes no user name, and a token follows a colon")
    nodes = [node for node in parts["nodes"].split("/") if node]
    in_path = int(nodes.pop()) if nodes and re.fullmatch("[0-9]{1,9}", nodes[-1]) else None
    for position, node in enumerate(nodes, 1):
        address = NODE.fullmatch(node)
        if not address or address["host"].isdecimal() or not 0 < int(address["port"] or 1) < 2**16:
            raise WrongUrl(f"node {position} is not HOST or HOST:PORT (put slashes between nodes, and percent-encode a token)")
    options, at_end = _options(parts["query"] or "")
    if in_path is not None and at_end is not None:
        raise WrongUrl("it has two numbers")
    tls_dir, credentials_file, prefix, priorities = (options.get(name, "") for name in OPTIONS)
    return Url(",".join(nodes), unquote(parts["token"] or ""), tls_dir, credentials_file, prefix, priorities, in_path or at_end or 0)


def _options(query: str) -> tuple[dict[str, str], int | None]:
    """The options, and the number that a program has appended to the whole URL, as in `URL + "/1"`.

    After a prefix, such a number stays a part of it, which keeps names apart just as well. So it does after a path that exists with it.
    """
    pairs = parse_qsl(query, keep_blank_values=True)
    number = None
    if pairs:
        name, value = pairs[-1]
        numbered = NUMBERED.fullmatch(value)
        if numbered and name != "prefix" and not os.path.exists(value):
            pairs[-1], number = (name, numbered[1]), int(numbered[2])
    for position, (name, value) in enumerate(pairs, 1):
        if name not in OPTIONS:
            # A name without a value, or one with other characters, may be the rest of a token with a question mark.
            is_name = value and re.fullmatch("[a-z_]{1,32}", name) and "@" not in query
            raise WrongUrl(f"the option '{name}' is unknown" if is_name else f"option {position} is unknown")
        if not value:
            raise WrongUrl(f"the option '{name}' is empty")
    options = dict(pairs)
    if options.get("priorities") not in (None, "redis", "rabbitmq"):
        raise WrongUrl("priorities is 'redis' (the lowest number first) or 'rabbitmq' (the highest first)")
    return options, number
