"""Lets a withheld variable reach a place that deployers can read only if an admin means it."""

import asyncio
from collections.abc import Iterator, Sequence
from datetime import datetime

from msgspec.structs import replace

from manager.apps.compose.app_spec import references_of
from manager.apps.desired_state.app_state import AppState
from manager.apps.files.admin_only_rules import (
    in_environment,
    readable_names,
    recorded,
    recording,
)
from manager.apps.files.admin_only_stand_ins import Withheld, stand_ins
from manager.apps.intents.kinds import Deploy, Edit, Fix
from manager.apps.plan.planner import DeployPlan
from manager.apps.render.target import Target
from manager.apps.services.shared_objects import Payloads
from manager.cluster_objects.operations import ClusterOperations
from manager.state.source_grants import held_grants
from manager.state.view import View
from shoal.common.engine_http.callers import caller_is_limited, current_caller
from shoal.model.apps.risks import RiskKind, service_risk
from shoal.model.apps.settings import withheld_error
from shoal.model.apps.versions import short_name
from shoal.model.errors import PermissionDenied
from shoal.model.spec.service import ServiceSpec


def with_stand_ins(state: AppState, withheld: Withheld) -> AppState:
    """Have a deployer's Compose files rendered without the withheld values."""
    hidden = {
        name: withheld.names
        for name, one in state.release.items()
        if one.source.project.by_deployer and name not in withheld.services
    }
    return replace(state, settings=replace(state.settings, withheld=hidden))


async def check_withheld(
    operations: ClusterOperations,
    view: View,
    state: AppState,
    target: Target,
    withheld: Withheld,
) -> list[tuple[ServiceSpec, str]]:
    """Refuse the uses that no admin has asked for. Return the others, as service and name."""
    revealed = []
    for name in target.sources if withheld.names else ():
        spec = target.app.services.get(name, state.release[name].service).spec
        # Only their nodes may know that an unchanged service has a host mount.
        is_privileged = bool(operations.checks.known_privileges(view, spec)) or (
            caller_is_limited() and name in withheld.services
        )
        if held_grants(view, current_caller()):  # a push can read what its services get
            is_privileged = name in withheld.services
        found = _revealed(view, state, target, spec, withheld, is_privileged=is_privileged)
        for variable, is_named in await asyncio.to_thread(list, found):
            if caller_is_limited():
                raise withheld_error(variable)
            if cause := _unintended(target, name, is_named=is_named):
                raise PermissionDenied(
                    f"service {short_name(spec)} would get the variable {variable}, which only"
                    f" admins may read, through {cause}"
                )
            revealed.append((spec, variable))
    return revealed


def with_revealed(
    view: View,
    plan: DeployPlan,
    withheld: Withheld,
    revealed: Sequence[tuple[ServiceSpec, str]],
    now: datetime,
) -> DeployPlan:
    """End the withholding of these variables with the plan, as a risky change."""
    if not revealed:
        return plan
    text, app = "deployers can read the variable {} once this service has it", plan.version.app
    risks = (service_risk(RiskKind.VARIABLE_REVEALED, s, text.format(n)) for s, n in revealed)
    left = withheld.names.difference(name for _, name in revealed)
    change = recording(view, app, replace(recorded(view, app), variables=left), now)
    return replace(
        plan, risks=(*plan.risks, *risks), version_changes=(*plan.version_changes, change)
    )


def _revealed(
    view: View,
    state: AppState,
    target: Target,
    spec: ServiceSpec,
    withheld: Withheld,
    *,
    is_privileged: bool,
) -> Iterator[tuple[str, bool]]:
    """Yield each variable that the service would reveal, and whether its files name it.

    Otherwise another variable's value selects it, as in `environment: ["${NAME}"]`.
    """
    source, app = target.sources[spec.name], target.app
    names = readable_names(state.finder, spec, source, is_privileged=is_privileged)
    named = {name for name in names & withheld.names if source.value(name)}
    own, used = target.own_payloads.get(spec.name, Payloads()), set(references_of(spec))
    configs = [one for one in (*app.configs, *own.configs) if ("config", one.name) in used]
    values = {n: v for n, v in state.settings.of_service(spec.name).values.items() if v}
    values = {name: values[name] for name in withheld.names & values.keys()}
    selected = in_environment(spec, values) | stand_ins(withheld.names, spec, configs)
    selected |= {
        n for n, value in values.items() for one in configs if one.data == value.encode()
    }
    if (running := view.service_named(spec.name)) is not None:
        selected -= in_environment(running.spec, values)
        if not _brings_files(target, spec.name):  # it may keep what it has
            old = state.sources.of(running.spec)
            had = readable_names(state.finder, running.spec, old, is_privileged=is_privileged)
            named -= {name for name in had if old.value(name) == source.value(name)}
    yield from ((name, name in named) for name in sorted(named | selected))


def _brings_files(target: Target, service: str) -> bool:
    """Whether the caller has chosen the service's Compose files."""
    if isinstance(intent := target.intent, Deploy | Edit):
        return service in intent.sources and not isinstance(intent, Fix)
    return bool(target.restores)


def _unintended(target: Target, service: str, *, is_named: bool) -> str:
    """Return the cause and the remedy, unless the admin's own files ask for the variable."""
    if not is_named and (setting := target.untrusted.get(service, "")):
        return setting
    if target.sources[service].project.by_deployer:
        return (
            "a Compose file that a deployer has deployed. Check the file, and deploy it as an"
            " admin. Until then, only store new values (`--no-deploy`)"
        )
    if _brings_files(target, service):
        return ""
    return (
        "its Compose file. If that is intended, run `shoal deploy`. Until then, only store new"
        " values (`--no-deploy`)"
    )
