"""The quick tests of `celery_outcomes`, in Celery's default pool."""

from tests.frameworks import celery_outcomes


class Prefork(celery_outcomes.AnyPool):
    pool = "prefork"
