"""Cached functions in a transaction of Postgres, which tells by itself whether that has written."""

from __future__ import annotations

from contextlib import suppress

import django.db  # type: ignore[import-untyped]
from django.db.transaction import atomic  # type: ignore[import-untyped]

from ..outbox.base import postgres
from . import with_django_orm


class UncommittedRows(with_django_orm.UncommittedRows):
    def database(self) -> dict[str, object]:
        return {"ENGINE": "django.db.backends.postgresql", "HOST": postgres().folder, "USER": "test", "NAME": "postgres"}

    def test_a_transaction_that_has_failed_stores_nothing(self) -> None:
        def rename_and_fail() -> str:
            self.rename()
            name = self.query()
            with suppress(django.db.DataError):
                self.connections["default"].cursor().execute("select 1 / 0")
            return name

        name = self.t.cached(self.table)(rename_and_fail)
        with atomic():
            self.assertEqual(name(), "Bob")
        self.assertIsNone(self.t.cache.get(self.table))
