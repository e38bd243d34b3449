"""The breaches of the five rules that the product still has. This list only shrinks.

An entry excuses the failures of its own kind, in every history. `test_histories.py` fails once
the entry's own history no longer shows it: then delete the entry.
"""

from typing import NamedTuple


class Known(NamedTuple):
    """`history` is the function in `histories.py` that shows the failure."""

    rule: int
    history: str
    sentence: str


KNOWN = {
    "rollback-on-half-migrated-data": Known(
        3,
        "node_is_drained_during_a_migration",
        "A deploy rolls back a migrating service whose node is away.",
    ),
    "migration-ended-without-warning": Known(
        3,
        "restart_during_an_import",
        "A command ends an import or a migration, and does not say so first.",
    ),
    "interrupted-start-forgotten": Known(
        3,
        "restart_during_an_import",
        "`status` does not say that an import or a migration was interrupted.",
    ),
    "second-migration-at-once": Known(
        3,
        "scale_during_a_migration",
        "During an update, another task of the new release starts beside one that migrates.",
    ),
}
