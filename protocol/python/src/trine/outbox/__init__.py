"""An outbox in Postgres: a job is a row in the caller's transaction, and a relay makes one job of each committed row.

    commit.CommitSender --> drivers --> INSERT      rows: a job as a row, and back
    relay --> term --> table --> connection         elects one relay; takes rows and deletes them
                   --> passage --> history          sends a row so that a successor can tell whether it was sent
                               --> signals, conflicts

Only `table` and `connection` need psycopg, and only a relay imports them.

A table may have a *prefix*, which begins the names of its relays' locks and fences. Relays with different prefixes would not see each other,
and so would send rows twice. Two rules prevent that:

- The prefix is in the name of the column with the UUIDs, as in `uuid:shop.`, which no writer names. A relay cannot read a row without that
  column, so it reads none under another prefix. Unlike a comment on the table, this costs a poll nothing.
- The prefix changes only while the table is empty. So a row has one prefix for life, and no fences need to move. A failover that brings
  back older rows brings back their prefix too.
"""

import re

TABLE = "trine_outbox"
# An idle relay holds this advisory lock. NOTIFY makes all commits wait for each other, so writers use it only then.
ASLEEP = "hashtext('trine_outbox'), 'trine_outbox'::regclass::oid::int"
# Postgres cuts the name of a column off after 63 bytes.
PREFIX_PATTERN = r"[A-Za-z0-9_.:/#-]{0,50}"
UUID_COLUMN = f"SELECT attname FROM pg_attribute WHERE attrelid = '{TABLE}'::regclass AND attname ~ '^uuid(:|$)'"

STATEMENTS = [
    """CREATE TABLE IF NOT EXISTS trine_outbox (
    id bigint GENERATED ALWAYS AS IDENTITY PRIMARY KEY,
    queue text NOT NULL,
    body text NOT NULL,
    options jsonb NOT NULL DEFAULT '{}',
    uuid uuid NOT NULL DEFAULT gen_random_uuid(),
    created_at timestamptz NOT NULL DEFAULT clock_timestamp(),
    error text
) WITH (autovacuum_vacuum_scale_factor = 0, autovacuum_vacuum_threshold = 10000, vacuum_truncate = false)""",
    "CREATE INDEX IF NOT EXISTS trine_outbox_waiting ON trine_outbox (queue, id) WHERE error IS NULL",
    "CREATE INDEX IF NOT EXISTS trine_outbox_parked ON trine_outbox (id) WHERE error IS NOT NULL",
    """CREATE OR REPLACE FUNCTION trine_outbox_wake() RETURNS trigger LANGUAGE plpgsql AS $$
BEGIN
    IF NOT pg_try_advisory_xact_lock_shared(hashtext('trine_outbox'), TG_RELID::int) THEN
        NOTIFY trine_outbox;
    END IF;
    RETURN NULL;
END $$""",
    "CREATE OR REPLACE TRIGGER wake AFTER INSERT ON trine_outbox EXECUTE FUNCTION trine_outbox_wake()",
]
"""What creates the table, for a migration tool that takes one statement at a time. They may run again."""

SCHEMA = "".join(f"{statement};\n" for statement in STATEMENTS)
"""The same as one script."""


def prefix_sql(prefix: str) -> str:
    """The statement that gives the table a prefix such as `shop.`, or removes it with "". It may run again.

    The relays then name their locks and fences like `{shop.outbox.0.1}`. A change fails unless the table is empty.
    """
    if not re.fullmatch(PREFIX_PATTERN, prefix):
        raise ValueError(f"the prefix of an outbox has up to 50 letters, digits and any of `_.:/#-`, such as 'shop.', unlike {prefix!r}")
    column = f"uuid:{prefix}" if prefix else "uuid"
    # Unlike a query, the constraint waits for open transactions, and sees all rows whatever the snapshot and the policies.
    return f"""DO $$
DECLARE
    wanted text = '{column}';
    present text = ({UUID_COLUMN});
BEGIN
    IF present <> wanted THEN
        ALTER TABLE {TABLE} ADD CONSTRAINT is_empty CHECK (false);
        ALTER TABLE {TABLE} DROP CONSTRAINT is_empty;
        EXECUTE 'ALTER TABLE {TABLE} RENAME ' || quote_ident(present) || ' TO ' || quote_ident(wanted);
    END IF;
EXCEPTION WHEN check_violation THEN
    RAISE 'the prefix of {TABLE} can change only while it is empty, or rows could be sent twice'
    USING HINT = 'Pause the writers, let a relay send the rows, and retry or delete the parked ones. '
        'Only if no relay has ever sent from this table, you may instead rename the column ' || present || ' to ' || quote_ident(wanted);
END $$"""
