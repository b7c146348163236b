"""An outbox in Postgres: a job is a row in the caller's transaction, and a relay makes one job of each committed row.

    commit.CommitSender --> drivers --> INSERT      rows: a job as a row, and back
    relay --> term --> table --> connection         elects one relay; takes rows and deletes them
                   --> passage --> history          sends a row so that a successor can tell whether it was sent
                               --> signals, conflicts

Only `table` and `connection` need psycopg, and only a relay imports them.
"""

TABLE = "trine_outbox"
# An idle relay holds this advisory lock. NOTIFY makes all commits wait for each other, so writers use it only then.
ASLEEP = "hashtext('trine_outbox'), 'trine_outbox'::regclass::oid::int"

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
