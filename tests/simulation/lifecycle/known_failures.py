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
    "stopped-node-cuts-off-new-task": Known(
        1,
        "deploy_while_shoal_is_stopped_on_the_databases_node",
        "A deploy replaces a working task by one that cannot reach a node without Shoal.",
    ),
    "missing-sidecar-not-said": Known(
        1,
        "owner_of_a_sidecar_gets_a_second_replica",
        "A deploy does not say that a second replica has no sidecar.",
    ),
    "canary-without-sidecar": Known(
        1,
        "release_adds_a_sidecar",
        "The release that adds a sidecar gets a canary without it, and fails.",
    ),
    "waiting-client-rolled-back": Known(
        1,
        "client_exits_until_its_updated_database_listens",
        "A client is rolled back for exits while the same deploy has its database down.",
    ),
    "dropped-service-goes-first": Known(
        2,
        "service_is_renamed_and_rolled_back",
        "A renamed or dropped service is removed while requests still need it.",
    ),
    "old-client-loses-backend": Known(
        2,
        "backend_moves_to_another_network",
        "A backend leaves its network or alias before its old clients are replaced.",
    ),
    "down-after-failed-deploy": Known(
        2,
        "renamed_service_crashes",
        "After a failed rename, network move or change of mode, the site stays down.",
    ),
    "replaced-before-successor-listens": Known(
        2,
        "backend_without_a_health_check_is_updated",
        "A backend without a health check is replaced as soon as the new process starts.",
    ),
    "old-task-gets-new-port": Known(
        2,
        "port_behind_a_published_one_changes",
        "A published port leads to the new container port on old tasks.",
    ),
    "mode-change-not-announced": Known(
        2,
        "service_becomes_global",
        "A change between replicated and global has a gap that is not announced.",
    ),
    "gap-not-announced": Known(
        2,
        "service_with_a_volume_and_a_published_port_is_updated",
        "The gap of a service whose old task must stop first is not announced.",
    ),
    "drain-stops-all-replicas": Known(
        2,
        "node_with_both_replicas_is_drained",
        "A drain stops all stop-first replicas of a node at once.",
    ),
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
    "job-doubled-by-lost-daemons": Known(
        4,
        "daemons_crash_under_a_job",
        "A job starts again while its first run goes on, on a host that answers.",
    ),
    "failed-cron-run-repeats": Known(
        4,
        "cron_job_fails",
        "A failed run of a cron job without a restart policy repeats every 5 seconds.",
    ),
    "no-migration-on-empty-data": Known(
        4,
        "database_is_emptied",
        "A deploy does not run a finished migration again on an emptied database.",
    ),
    "workers-become-a-job": Known(
        4,
        "one_of_three_workers_exits_with_0",
        "One replica that exits with 0 turns its whole service into a job.",
    ),
    "failed-job-repeats": Known(
        4,
        "seed_without_a_restart_policy_fails",
        "A job without `restart` repeats after its deploy has failed, and nobody is told.",
    ),
}
