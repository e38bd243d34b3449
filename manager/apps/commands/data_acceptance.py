"""Ends the warnings about interrupted first starts (`shoal app accept-data`)."""

from collections.abc import Collection

from manager.apps.intents.selection import named_services
from manager.cluster_objects.operations import ClusterOperations
from manager.orchestration.services.first_start_records import accepting
from manager.state.app_policies.begun_migrations import interruptions
from shoal.model.apps.names import service_key
from shoal.model.changes import Group, Update
from shoal.model.errors import FailedPrecondition


async def accept_data(
    operations: ClusterOperations, app: str, names: Collection[str]
) -> tuple[str, ...]:
    """Accept the data of these services, or of all. Return those that had a warning."""
    await operations.barrier.wait()
    view, keys = operations.memory, {service_key(name) for name in names}
    warned = {
        entry.service.removeprefix(f"{app}_"): entry for entry in interruptions(view, app)
    }
    named_services(view, app, keys - warned.keys())  # raises if the app or a name is unknown
    chosen = {key: entry for key, entry in warned.items() if key in keys or not keys}
    for key, entry in chosen.items():
        if not entry.is_interrupted:
            raise FailedPrecondition(
                f"nothing was changed: {key} may still be importing or migrating data on a node"
                " that does not respond. An admin must first bring that node back, or remove it"
            )
    accepted = {entry.service for entry in chosen.values()}
    services = filter(None, map(view.service_named, accepted))
    await operations.checks.admit([Update(service) for service in services])

    def decide() -> tuple[Group, None]:
        changes = accepting(view, app, accepted, operations.clock.now())
        return Group(changes, f"data of {app} accepted"), None

    if chosen:
        await operations.writer.write(decide)
        await operations.writer.record("app", "accept-data", app, ", ".join(sorted(chosen)))
    return tuple(sorted(chosen))
