"""The queues, schedules, locks and keys of a made-up shop, and its traffic: something to take pictures of."""

import base64
import contextlib
import math
import random
import threading
import time
from collections.abc import Callable

from nodes import Json, Node, Refused

HOUR_MS = 3_600_000
SMTP = "SMTPRecipientsRefused: 550 mailbox unavailable [at smtp.py:88 in deliver, from mail.py:41 in send_receipt]"
TRACEBACK = """Traceback (most recent call last):
  File "shop/mail.py", line 41, in send_receipt
    await smtp.deliver(render("receipt", order), to=order.email)
  File "shop/smtp.py", line 88, in deliver
    raise SMTPRecipientsRefused(reply.code, reply.text)
smtplib.SMTPRecipientsRefused: 550 mailbox unavailable"""


def task(name: str, **arguments: object) -> Json:
    return {"body": {"json": {"task": name, "args": [], "kwargs": arguments}}, "headers": {"region": "eu-west"}}


def fill(node: Node, queue: str, count: int, name: str, **options: object) -> None:
    for start in range(0, count, 256):
        orders = (random.randrange(48_000, 52_000) for _ in range(min(256, count - start)))
        node("queue/send-batch", queue=queue, messages=[task(name, order=order) | options for order in orders])


def bury(node: Node, queue: str, count: int, name: str, reason: str, attempts: int) -> None:
    fill(node, queue, count, name, max_deliveries=3, back_off={"fixed_ms": 0})
    for _ in range(count * attempts):
        message = node.take(queue, consumer=f"worker-{random.randint(1, 3)}")
        failure = {"reason": reason.format(message["id"]), "traceback": TRACEBACK if reason == SMTP else ""}
        node("queue/nack", queue=queue, receipt=message["receipt"], reject=attempts == 1, **failure)


def stock(nodes: list[Node]) -> None:
    node = nodes[0]
    back_off = {"exponential": {"first_ms": 1_000, "max_ms": 300_000}}
    for queue in ["mail", "orders", "webhooks", "payments", "thumbnails", "search-index"]:
        node("queue/declare", queue=queue, policy={"max_deliveries": 5, "back_off": back_off})
    bury(node, "mail", 9, "mail:send_receipt", SMTP, 3)
    bury(node, "mail", 4, "mail:send_invoice", "TimeoutError: no answer within 30 s [at pdf.py:17 in render]", 3)
    bury(node, "mail", 1, "mail:send_welcome", "the address has no domain", 1)
    bury(node, "webhooks", 3, "hooks:notify", "HTTPError: 410 Gone [at hooks.py:23 in notify]", 3)
    bury(node, "payments", 1, "billing:capture", "the card has expired", 1)
    node("queue/declare", queue="refunds-failed")
    node("queue/amend", queue="refunds", settings={"dead_to": "refunds-failed"})
    bury(node, "refunds", 12, "billing:refund", "CardDeclined: order {} was declined [at billing.py:52 in refund]", 1)
    bury(node, "refunds", 3, "billing:refund", "the bank does not know account {}", 1)
    for _ in range(16):
        fill(node, "refunds", 1, "billing:refund")
        node("queue/ack", queue="refunds", receipt=node.take("refunds")["receipt"])
    fill(node, "shipping", 40, "shipping:book")
    for message in node("queue/receive", queue="shipping", count_max=40)["messages"]:
        reason = f"HTTPError: 503 for parcel {message['id']} [at carrier.py:31 in book]"
        node("queue/nack", queue="shipping", receipt=message["receipt"], reason=reason, delay_ms=HOUR_MS // 6)
    fill(node, "mail", 36, "mail:send_reminder", delay_ms=2 * HOUR_MS)
    fill(node, "search-index", 1_284, "search:reindex")
    node("queue/set-flow", queue="search-index", flow="paused")
    fill(node, "exports", 7, "reports:export")
    node("queue/amend", queue="webhooks", settings={"rate": {"count": 120, "per_ms": 60_000}})
    fill(node, "webhooks", 420, "hooks:notify")
    image = {"body": {"base64": base64.b64encode(b"\x89PNG\r\n\x1a\n" + random.randbytes(120)).decode()}}
    node("queue/send-batch", queue="uploads", messages=[image] * 2)
    fill(node, "payments", 5, "billing:capture")
    node("queue/receive", queue="payments", count_max=5, visibility_ms=HOUR_MS, consumer="billing-1")
    for name, queue, cron in [("nightly-report", "exports", "0 3 * * *"), ("weekly-digest", "mail", "0 8 * * mon")]:
        node("schedule/put", schedule=name, queue=queue, cron=cron, zone="Europe/Berlin", message=task("reports:build", days=1))
    node("schedule/put", schedule="expire-carts", queue="orders", every_ms=10_000, message=task("carts:expire"))
    node("schedule/pause", schedule="weekly-digest")
    for lock, client in [("ledger", "migration-7"), ("stock/sku-1042", "checkout-2"), ("scheduler", "node-a")]:
        node("lock/acquire", lock=lock, client=client, lease_ms=HOUR_MS // 4)
    for client in ["render-1", "render-2"]:
        node("lock/acquire", lock="gpu", client=client, lease_ms=HOUR_MS // 6, permits={"count": 2, "of": 4})
    node("cache/put", key="price:sku-1010", value={"json": {"cents": 990}})
    for number in range(24):
        key = random.choice(["price:sku-10{}", "session:7f3a{}", "user:41{}:profile"]).format(number + 10)
        node("cache/put", key=key, value={"json": {"cents": 1_990}})


def bustle(nodes: list[Node]) -> None:
    """Starts the traffic, which ends with the process."""

    def forever(pause: float, step: Callable[[Node], object]) -> None:
        def loop() -> None:
            while True:
                with contextlib.suppress(Refused, OSError):
                    step(random.choice(nodes))
                time.sleep(pause)

        threading.Thread(target=loop, daemon=True).start()

    def produce(queue: str, name: str, most: int) -> None:
        forever(0.2, lambda node: fill(node, queue, 1 + int(most * (0.6 + 0.3 * math.sin(time.time() / 7 + most))), name))

    def consume(queue: str, consumer: str) -> None:
        def step(node: Node) -> None:
            taken = node("queue/receive", queue=queue, count_max=64, wait_ms=5_000, consumer=consumer)["messages"]
            receipts = [message["receipt"] for message in taken]
            time.sleep(0.3)
            if receipts and random.random() < 0.3:
                node("queue/nack", queue=queue, receipt=receipts.pop(), reason="ConnectionResetError")
            if receipts:
                node("queue/ack-batch", queue=queue, receipts=receipts)

        forever(0, step)

    def wait(lock: str, client: str, **mode: object) -> None:
        forever(0, lambda node: node("lock/acquire", lock=lock, client=client, lease_ms=60_000, wait_ms=55_000, **mode))

    def lock_briefly(node: Node) -> None:
        token = node("lock/acquire", lock="cart/8841", client="web-1", lease_ms=5_000)["token"]
        node("lock/release", lock="cart/8841", client="web-1", token=token)

    for queue, name, most in [("orders", "orders:fulfil", 30), ("mail", "mail:send_receipt", 8), ("thumbnails", "images:resize", 14)]:
        produce(queue, name, most)
        consume(queue, "worker-1")
    consume("mail", "worker-2")
    consume("webhooks", "worker-3")
    for lock, client in [("ledger", "checkout-2"), ("ledger", "invoicer"), ("stock/sku-1042", "checkout-5"), ("stock/sku-1042", "restock")]:
        wait(lock, client)
    wait("gpu", "render-3", permits={"count": 2, "of": 4})
    forever(0.3, lock_briefly)
    forever(0.04, lambda node: node("cache/get", key="price:sku-1010"))
    forever(0.2, lambda node: node("cache/get", key=f"user:41{random.randrange(10, 40)}:profile"))
    forever(4, lambda node: node("cache/get", key="price:sku-1042"))
    forever(17, lambda node: node("cache/put", key="price:sku-1042", value={"json": {"cents": random.randrange(1_900, 2_100)}}))
