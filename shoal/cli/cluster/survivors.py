"""Decides from which manager a cluster without a quorum continues. Nothing here does I/O."""

from collections.abc import Iterator, Mapping, Sequence
from shlex import quote
from typing import NamedTuple

from shoal.model.api.quorum import (
    RECOVER_COMMAND,
    RESTORE_COMMAND,
    RESTORE_LOSES,
    HostQuorum,
    ManagerContact,
)
from shoal.model.errors import FailedPrecondition, InvalidArgument
from shoal.model.formats.wording import utc_text


class RecoveryPlan(NamedTuple):
    """The manager that is kept, the others that are left (newest first), and the lost."""

    kept: ManagerContact
    others: tuple[ManagerContact, ...]
    lost: tuple[ManagerContact, ...]

    @property
    def promoted(self) -> tuple[ManagerContact, ...]:
        """The others that become managers again: an even number, for an odd total."""
        return self.others[: len(self.others) // 2 * 2]


def choose(views: Mapping[str, HostQuorum], keep: str = "") -> RecoveryPlan:
    """Plan the recovery. `views` has what each manager that the user reaches sees, by node ID.

    `keep` is the user's choice. It overrides every refusal but that of a possible quorum.
    """
    managers = _merged(views)
    alive = sorted(
        (manager for manager in managers.values() if manager.responds),
        key=lambda manager: (not manager.damage, _age(manager), manager.node_id in views),
        reverse=True,
    )
    if working := next((m for m in alive if m.store and m.store.has_quorum), None):
        raise has_quorum_error(working.name)
    if not keep and all(manager.damage for manager in alive):
        raise _no_intact_copy(alive, [m for m in managers.values() if not m.responds])
    unknown = [manager for manager in alive if manager.store is None]
    if any(view.has_majority for view in views.values()) and (
        not keep or any(manager.node_id not in views for manager in unknown)
    ):
        raise FailedPrecondition(
            f"enough managers for a quorum reach each other: {names_of(alive)}. Wait a minute,"
            " then run `shoal doctor` on each. If their stores are damaged, name them all, and"
            " choose a good one with --keep NODE. Nothing was changed."
        )
    kept = _named(alive, keep) if keep else _newest(alive, unknown, views)
    if kept.node_id not in views:
        why = "" if keep else " has the newest state, but"
        own = quote(managers[next(iter(views))].name)
        raise FailedPrecondition(
            f"{kept.name}{why} is not among the hosts that this command has reached. Run"
            f" `{RECOVER_COMMAND}` on {kept.name}, or name its host: `{RECOVER_COMMAND}"
            f" USER@HOST`. To lose what only {kept.name} has, add --keep {own}."
        )
    if kept.store is not None and not kept.store.commit:
        raise FailedPrecondition(
            f"{kept.name} has no copy of the store. If no other manager is left, restore a"
            " backup with `shoal restore`"
        )
    members = {manager.node_id for manager in views[kept.node_id].managers}
    others = (m for m in alive if m is not kept and m.node_id in members)
    lost = (m for m in managers.values() if not m.responds and m.node_id in members)
    return RecoveryPlan(kept, tuple(others), tuple(lost))


def _no_intact_copy(
    damaged: Sequence[ManagerContact], silent: Sequence[ManagerContact]
) -> FailedPrecondition:
    causes = " ".join(f"{manager.name}: {manager.damage}" for manager in damaged)
    start = (
        f"Start {names_of(silent)} if you can, and try again. Otherwise r" if silent else "R"
    )
    return FailedPrecondition(
        f"no manager that is left has an intact copy of the store. {causes} {start}estore a"
        f" backup with `{RESTORE_COMMAND}`; {RESTORE_LOSES}."
    )


def has_quorum_error(manager: str) -> FailedPrecondition:
    return FailedPrecondition(
        f"{manager} has a quorum, so there is nothing to recover. `shoal cluster status` shows"
        " the nodes; `shoal node add --replace` replaces a lost one, which loses its volumes,"
        " and `shoal node promote` makes a worker a manager."
    )


def _merged(views: Mapping[str, HostQuorum]) -> dict[str, ManagerContact]:
    """Return the best that any host knows of each manager."""
    contacts = (manager for view in views.values() for manager in view.managers)
    ordered = sorted(contacts, key=lambda manager: (manager.responds, bool(manager.store)))
    return {manager.node_id: manager for manager in ordered}


def _age(manager: ManagerContact) -> tuple[int, int]:
    store = manager.store
    return (store.incarnation, store.commit) if store and store.commit else (0, 0)


def _named(alive: Sequence[ManagerContact], name: str) -> ManagerContact:
    found = [m for m in alive if name.lower() in (m.name.lower(), m.node_id)]
    if len(found) != 1:
        raise InvalidArgument(
            f"--keep: {name!r} must be one of the managers that are left: {names_of(alive)}"
        )
    return found[0]


def _newest(
    alive: Sequence[ManagerContact],
    unknown: Sequence[ManagerContact],
    views: Mapping[str, HostQuorum],
) -> ManagerContact:
    if any(
        view.has_mesh and sum(not m.damage for m in alive) >= view.needed
        for view in views.values()
    ):
        raise FailedPrecondition(
            f"enough managers for a quorum run, but do not reach each other: {names_of(alive)}."
            " If their IP addresses have changed, `shoal node repair USER@HOST...` brings the"
            " quorum back without a loss. To continue with one of them anyway, add --keep NODE."
        )
    if unknown and len(alive) > 1:
        raise FailedPrecondition(
            f"cannot tell how new the state of {unknown[0].name} is: {unknown[0].error}. Choose"
            f" one of {names_of(alive)} with --keep NODE."
        )
    return alive[0]


def names_of(managers: Sequence[ManagerContact]) -> str:
    return ", ".join(sorted(manager.name for manager in managers))


def consequences(plan: RecoveryPlan) -> Iterator[str]:
    """Yield what the user has to know before the recovery."""
    kept = plan.kept
    if plan.lost:
        yield f"No response from {'; '.join(manager.place for manager in plan.lost)}."
    for manager in (kept, *plan.others):
        if (store := manager.store) is not None and store.written_at is not None:
            at = utc_text(store.written_at)
            yield f"{manager.name} has the state up to change {store.commit}, written {at}."
    if damaged := [manager for manager in (kept, *plan.others) if manager.damage]:
        yield f"The copy of the store is damaged on {names_of(damaged)}."
    yield f"The cluster continues from the state of {kept.name}. Containers keep running."
    yield (
        f"Changes that had not reached {kept.name} are lost for good, such as deploys, secrets"
        " and the revocation of users; services return to what it knows."
    )
    if newer := [manager for manager in plan.others if _age(manager) > _age(kept)]:
        yield f"The state of {names_of(newer)} is newer."
    if plan.others:
        yield f"The store is deleted on {names_of(plan.others)}."
    if plan.lost:
        yield (
            f"Make sure that these are off, and not only out of reach: {names_of(plan.lost)}."
            " Otherwise two clusters may run your apps, each with its own data. If they can"
            " come back, start them instead, which loses nothing."
        )


def next_steps(plan: RecoveryPlan) -> Iterator[str]:
    """Yield what is left to do afterwards."""
    if plan.lost:
        name = quote(plan.lost[0].name) if len(plan.lost) == 1 else "NODE"
        yield f"The lost managers are now workers that are down: {names_of(plan.lost)}."
        yield (
            "- To replace one, and lose its volumes: shoal node add --manager --replace"
            f" {name} USER@HOST"
        )
        yield (f"- To give one up, and lose its volumes: shoal node rm {name}")
        yield "- To restore the volumes that they had: shoal app restore --lost"
        yield (
            f"- If one returns, it deletes its store and stays a worker until: shoal node"
            f" promote {name}"
        )
    if len(plan.lost) > 1:
        yield (
            f"- Start them one at a time, and only where they reach {plan.kept.name}. Together"
            " they could continue the old cluster."
        )
    for manager in plan.others[len(plan.promoted) :]:
        yield (
            f"{manager.name} is a worker, because an even number of managers is no safer. With"
            f" one more node, run: shoal node promote {quote(manager.name)} NODE"
        )
