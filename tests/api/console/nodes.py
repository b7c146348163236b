"""Calls /v1 as an application would, and starts the browser."""

import http.client
import json
import shutil
import time
from typing import Any
from urllib.parse import urlsplit

from playwright.sync_api import Browser, Playwright

Json = dict[str, Any]
TRIES_MAX = 40


class Refused(Exception):
    """An answer other than 200."""


class Node:
    def __init__(self, url: str, token: str = "") -> None:
        self.url, self.token = url, token

    def __call__(self, route: str, **request: object) -> Json:
        """Sends again what was not done, as while a group changes its leader."""
        for _ in range(TRIES_MAX):
            status, answer = self.post(route, request)
            if status == 200:
                return answer
            if answer.get("outcome") != "not_done":
                break
            time.sleep(answer.get("retry_after_ms", 250) / 1_000)
        raise Refused(f"{route}: {answer}")

    def post(self, route: str, request: Json) -> tuple[int, Json]:
        connection = http.client.HTTPConnection(urlsplit(self.url).netloc, timeout=70)
        try:
            headers = {"authorization": f"Bearer {self.token}"} if self.token else {}
            connection.request("POST", f"/v1/{route}", json.dumps(request), headers)
            response = connection.getresponse()
            return response.status, json.load(response)
        finally:
            connection.close()

    def take(self, queue: str, **more: object) -> Json:
        message: Json = self("queue/receive", queue=queue, wait_ms=30_000, **more)["messages"][0]
        return message


def chromium(playwright: Playwright) -> Browser:
    """The system's browser, so that Playwright downloads none."""
    return playwright.chromium.launch(executable_path=shutil.which("chromium") or "chromium")
