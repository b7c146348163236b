#!/usr/bin/env python3
"""Uses `/docs` and `/redoc` in Chromium, on a new cluster with an access file. Needs `pip install playwright`.

    tests/api/http/pages.py target/debug/trine
"""

import hashlib
import json
import shutil
import sys
import tempfile
from pathlib import Path

from conformance import cluster
from playwright.sync_api import Locator, Page, expect, sync_playwright

TOKEN = "of-the-operator"
ACCESS = f"""
mode = "enforce"
[identity.operator]
tokens = ["sha256:{hashlib.sha256(TOKEN.encode()).hexdigest()}"]
may = ["queue:* *"]
[identity.anyone]
may = []
"""


def execute(page: Page, route: str, request: object) -> Locator:
    """Sends a request from the form of a route, and returns the element that shows the answer."""
    form = page.locator(f"#operations-v1_queue-v1_queue_{route}")
    if not form.locator("textarea").count():
        form.locator(".opblock-summary-control").click()
    expect(form.locator("textarea")).to_contain_text("queue")
    form.locator("textarea").fill(json.dumps(request))
    form.get_by_role("button", name="Execute").click()
    return form.locator(".live-responses-table")


def use_docs(page: Page, address: str) -> None:
    page.goto(f"{address}/docs")
    expect(page.get_by_role("main")).to_contain_text("/v1/lock/fence")
    expect(page.get_by_role("main")).not_to_contain_text("`")
    message = {"queue": "mail", "body": {"text": "<b>a\u202eb</b>"}}
    expect(execute(page, "send", message)).to_contain_text("Forbidden")
    page.get_by_role("button", name="Authorize").click()
    page.locator(".modal-ux input").fill(TOKEN)
    page.get_by_role("button", name="Apply credentials").click()
    page.locator(".modal-ux .btn-done").click()
    expect(execute(page, "send", message)).to_contain_text('"duplicate": false')
    expect(execute(page, "receive", {"queue": "mail"})).to_contain_text("<b>a\\u202eb</b>")


def use_redoc(page: Page, address: str) -> None:
    page.goto(f"{address}/redoc")
    page.get_by_role("navigation").get_by_role("link", name="/v1/lock/fence", exact=True).click()
    expect(page.locator("#v1_lock_fence")).to_be_in_viewport()
    expect(page.get_by_role("main")).not_to_contain_text("`")


def main() -> None:
    if len(sys.argv) != 2 or not Path(sys.argv[1]).is_file():
        sys.exit(__doc__)
    faults: list[str] = []
    with tempfile.TemporaryDirectory() as folder, sync_playwright() as playwright:
        Path(folder, "access.toml").write_text(ACCESS)
        with cluster(Path(sys.argv[1]).resolve(), folder, "--access", "access.toml") as address:
            page = playwright.chromium.launch(executable_path=shutil.which("chromium")).new_page()
            page.set_default_timeout(120_000)
            expect.set_options(timeout=120_000)
            page.on("pageerror", lambda error: faults.append(str(error)))
            page.on("console", lambda line: faults.append(line.text) if "Content Security Policy" in line.text else None)
            page.on("request", lambda request: None if request.url.startswith(address) else faults.append(request.url))
            use_docs(page, address)
            use_redoc(page, address)
    if faults:
        sys.exit("\n".join(faults))
    print("the pages work")


if __name__ == "__main__":
    main()
