"""Takes the README's picture of the console, on a cluster that it starts itself.

    target/python/bin/python3 tests/api/console/picture.py target/release/trine [--all FOLDER]

With --all, it writes every view into the folder instead: light and dark, for a desktop and a phone.
The picture has the fonts Inter and JetBrains Mono if the machine does.
"""

import argparse
import subprocess
import tempfile
import time
from pathlib import Path

import shop
from nodes import Node, Refused, chromium
from playwright.sync_api import Page, expect, sync_playwright

PICTURE = Path(__file__).parents[3] / "docs/pictures/console.png"
# The charts show five minutes.
PAST_SECONDS = 280
PATIENCE_MS = 120_000


def views(node: Node) -> dict[str, str]:
    dead = node("queue/peek", queue="mail", state="dead")["messages"][0]["id"]
    binary = node("queue/peek", queue="uploads")["messages"][0]["id"]
    return {
        "overview": "",
        "queues": "queues",
        "queue": "queues/webhooks",
        "dead": "queues/mail?state=dead",
        "retrying": "queues/shipping?state=retrying",
        "letters": "queues/refunds-failed",
        "search": "queues/mail?find=invoice",
        "finished": "queues/mail?state=finished",
        "jobs": "jobs",
        "task": "jobs/mail/mail:send_receipt",
        "node": "nodes/node2",
        "message": f"queues/mail/{dead}",
        "binary": f"queues/uploads/{binary}",
        "schedules": "schedules",
        "schedule": "schedules/exports/nightly-report",
        "locks": "locks",
        "lock": "locks/ledger",
        "cache": "cache",
        "key": "cache/price:sku-1042",
    }


def take_all(page: Page, node: Node, folder: Path, wanted: dict[str, str]) -> None:
    for name, address in wanted.items():
        page.goto(f"{node.url}/console/#/{address}")
        page.wait_for_timeout(7_000 if name == "queues" else 1_500)
        expect(page.get_by_label("Loading")).to_have_count(0, timeout=PATIENCE_MS)
        for width, height in [(1440, 900), (390, 844)]:
            page.set_viewport_size({"width": width, "height": height})
            # The picture of waits follows the width at the next drawing.
            page.wait_for_timeout(1_200)
            for dark in [False, True]:
                page.emulate_media(color_scheme="dark" if dark else "light", reduced_motion="reduce")
                page.screenshot(path=folder / f"{name}-{width}-{'dark' if dark else 'light'}.png", full_page=True)


def is_healthy(node: Node) -> bool:
    try:
        return not node("cluster/show")["problems"]
    except (OSError, Refused):
        return False


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("trine")
    parser.add_argument("--all", type=Path, metavar="FOLDER")
    parser.add_argument("--port-offset", type=int, default=0)
    parser.add_argument("--past", type=int, default=PAST_SECONDS, metavar="SECONDS", help="of traffic before the first picture")
    arguments = parser.parse_args()
    nodes = [Node(f"http://localhost:{8000 + arguments.port_offset + number}") for number in range(3)]
    with tempfile.TemporaryDirectory() as data, sync_playwright() as playwright:
        up = subprocess.Popen([arguments.trine, "up", "--data-dir", data, "--port-offset", str(arguments.port_offset)], stdout=subprocess.PIPE)
        try:
            # Another cluster may have the ports, and must not get the shop's data.
            if not any(b"/console" in line for line in up.stdout or []):
                raise SystemExit("the cluster has not started")
            while not is_healthy(nodes[0]):
                time.sleep(0.2)
            shop.stock(nodes)
            shop.bustle(nodes)
            time.sleep(arguments.past)
            page = chromium(playwright).new_page(viewport={"width": 1440, "height": 900})
            page.set_default_timeout(PATIENCE_MS)
            page.goto(nodes[0].url)
            page.get_by_text("Held by").first.wait_for()
            # On a slow machine the cluster is older than five minutes by now, and the charts would show an hour.
            page.get_by_role("link", name="5 min", exact=True).click()
            page.wait_for_timeout(3_000)
            if arguments.all:
                take_all(page, nodes[0], arguments.all, views(nodes[0]))
            else:
                page.screenshot(path=PICTURE)
        finally:
            up.terminate()
            up.wait()


if __name__ == "__main__":
    main()
