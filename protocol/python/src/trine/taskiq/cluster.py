"""The first argument of the broker and the result backend: a client, or a URL."""

from __future__ import annotations

from .._client.url import locate
from ..app import Trine, connect


def client_and_prefix(cluster: Trine | str) -> tuple[Trine, str]:
    """A URL's prefix and number begin all names, as for Celery. With a client, names are as they are written."""
    if not isinstance(cluster, str):
        return cluster, ""
    url = locate(cluster)
    return connect(**url.adapter_options()), url.prefix_with_number
