"""Makes a service switch to its new version only after what it needs was added. Pure.

`depends_on` is often missing, and by default waits only for a container to start. That suits a
first deploy, but a running service would answer with errors until its new backend is ready.
"""

from collections.abc import Iterator, Mapping

from msgspec.structs import replace

from manager.apps.compose.app_spec import Condition, Dependency
from manager.apps.plan.canary.live_changes import with_dependencies
from manager.apps.plan.order.change import AppChange, Circumstances, names_with_hostname
from manager.apps.plan.steps import Action, ServiceStep
from manager.orchestration.tasks.readiness import readiness_of
from manager.orchestration.updates.journal_entries import entries_of, working_spec
from manager.state.app_policies.roles import is_reachable
from manager.state.kept_networks import aliases_of, missing_in, names_on
from manager.state.rollout_order import order_of
from shoal.model.apps.change_order import NamesByNetwork
from shoal.model.defaults import is_job
from shoal.model.sidecars import network_owner, owner_names
from shoal.model.spec.service import ServiceSpec

_CREATING = (Action.CREATE, Action.RECREATE)
MAX_PROVIDERS = 32
"""For each service, so that the record of a large app's rollout stays small."""


def with_providers(change: AppChange, known: Circumstances) -> dict[str, ServiceStep]:
    """Return the steps, each with the added services and names that it waits for."""
    steps = _Additions(change, known).steps()
    if not known.stops_app and any(map(change.is_in_use, steps.values())):
        for name in steps:
            owner = steps.get(network_owner(steps[name].spec))
            if owner is not None and _is_added(change, steps[name], owner):
                steps[owner.spec.name] = _awaiting_sidecar(steps, owner, steps[name])
    return steps


def _is_added(change: AppChange, sidecar: ServiceStep, owner: ServiceStep) -> bool:
    """Whether a server joins the network namespace of a service that gets new tasks.

    That includes the work of an unfinished rollout, which this one supersedes.
    """
    before, after = sidecar.spec_change
    if after is None or is_job(after) or owner.action is Action.REMOVE:
        return False
    name = owner.spec.name
    if after.name in order_of(change.view, name).added_sidecars and change.old_tasks(owner):
        return True
    is_new = before is None or network_owner(before) != name
    return is_new and (owner.action in _CREATING or owner.replaces_tasks)


def _awaiting_sidecar(
    steps: Mapping[str, ServiceStep], owner: ServiceStep, sidecar: ServiceStep
) -> ServiceStep:
    """The owner begins only when the sidecar can, so that its new task does not wait long."""
    others = [wait for wait in sidecar.depends_on if wait.service != owner.spec.name]
    if owner.spec.name in with_dependencies(steps, (wait.service for wait in others)):
        return owner  # another dependency of the sidecar waits for the owner
    waits = (*owner.depends_on, *(replace(wait, restart=False) for wait in others))
    added = (*owner.order.added_sidecars, sidecar.spec.name)
    order = replace(owner.order, added_sidecars=added)
    return replace(owner, depends_on=tuple(dict.fromkeys(waits)), order=order)


def _new_names(step: ServiceStep) -> NamesByNetwork:
    return names_with_hostname(step.spec, step.before.spec if step.before else step.spec)


class _Additions:
    def __init__(self, change: AppChange, known: Circumstances) -> None:
        self._change = change
        self._steps = dict(change.steps)
        self._adding = [step for step in change.steps.values() if self._adds_names(step)]
        self._callees: dict[str, set[str]] = {}
        self._drops_server = any(
            step.is_dropped and name in known.listening for name, step in change.steps.items()
        )

    def _adds_names(self, step: ServiceStep) -> bool:
        if step.is_dropped or is_job(step.spec):
            return False
        present = self._present_spec(step)
        return present is None or bool(missing_in(present, _new_names(step)))

    def _present_spec(self, step: ServiceStep) -> ServiceSpec | None:
        """A service is still new while an earlier deploy waits for its first task."""
        view, before = self._change.view, step.before
        if before is None or step.is_added:
            return None
        tasks = readiness_of(view, before)
        has_worked = tasks.running or working_spec(view, before, entries_of(view, before))
        return before.spec if has_worked or not tasks.coming else None

    def steps(self) -> dict[str, ServiceStep]:
        change = self._change
        in_use = [s for s in change.steps.values() if self._adding and change.is_in_use(s)]
        routed = sorted(
            {name for step in in_use for name in change.services_on_domains_of(step)}
        )
        switching = list(dict.fromkeys((*(step.spec.name for step in in_use), *routed)))
        for name in switching:  # grows during the loop, by the services that these need
            if self._steps[name].action is Action.KEEP or self._steps[name].is_dropped:
                continue
            for provider in list(self._needed_by(change.steps[name]))[:MAX_PROVIDERS]:
                if self._await(name, provider) and provider not in switching:
                    switching.append(provider)
        return self._steps

    def _needed_by(self, client: ServiceStep) -> Iterator[str]:
        change = self._change
        networks = change.networks_of(change.after, client.spec)
        had = change.present_aliases(client)
        for provider in self._adding:
            name = provider.spec.name
            if provider is client or name in owner_names(client.spec):
                continue
            spec = self._present_spec(provider)
            present = aliases_of(spec) if spec else {}
            added = names_on(name, _new_names(provider), networks)
            added -= names_on(name, present, networks)
            takes_alias = not added.isdisjoint(names_on(client.spec.name, had, had))
            if takes_alias or (added and self._calls(client, provider)):
                yield name

    def _calls(self, client: ServiceStep, provider: ServiceStep) -> bool:
        """Whether the client needs the provider, as far as their specs show.

        A name that is only in the image shows nowhere. So a service with a domain or port is
        taken to call a backend that moves, or that may replace a dropped server.
        Of two that name each other, it is taken to be the client.
        """
        is_frontend = is_reachable(client.spec) and not is_reachable(provider.spec)
        is_named = provider.spec.name in self._callees_of(client)
        moves = self._present_spec(provider) is not None
        if client.spec.name in self._callees_of(provider):
            depends = any(wait.service == provider.spec.name for wait in client.depends_on)
            return depends or (is_named and is_frontend and moves)
        return is_named or (is_frontend and (moves or self._drops_server))

    def _callees_of(self, step: ServiceStep) -> set[str]:
        if step.spec.name not in self._callees:
            self._callees[step.spec.name] = self._change.new_callees(step)
        return self._callees[step.spec.name]

    def _await(self, name: str, provider: str) -> bool:
        """Make a step wait for a provider's success, unless the provider waits for it."""
        step = self._steps[name]
        if name in with_dependencies(self._steps, [provider]):
            return False
        waits = step.depends_on
        if all(wait.service != provider for wait in waits):
            waits = (*waits, Dependency(service=provider, condition=Condition.HEALTHY))
        order = replace(step.order, providers=(*step.order.providers, provider))
        self._steps[name] = replace(step, depends_on=waits, order=order)
        return True
