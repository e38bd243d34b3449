"""Keeps the variables that `admin_only_rules` names from deployers.

A deployer's client gets a stand-in for each, and the manager puts the value back where it was.
"""

import asyncio
import copy
from collections.abc import Iterable, Mapping, Sequence

import msgspec
from msgspec import Struct
from msgspec.structs import replace

from manager.apps.files.admin_only_rules import Withholding
from manager.apps.files.uses import UseFinder
from manager.apps.history.history_store import read_history
from manager.apps.history.source_history import SourceHistory
from manager.apps.services.spec_entries import secret_ids
from manager.cluster_objects.operations import ClusterOperations
from manager.state.source_grants import held_grants
from manager.store.tables import Tables
from shoal.common.compose.without_folder import definitions
from shoal.common.engine_http.callers import caller_is_limited, current_caller
from shoal.model.api.apps.deploys import DeployRequest
from shoal.model.apps.settings import (
    AppSettings,
    ProjectVariables,
    check_not_withheld,
    secret_name,
    withheld_value,
)
from shoal.model.changes import Change
from shoal.model.compose.interpolation import referenced_names
from shoal.model.compose.long_form import RESOURCE_KINDS
from shoal.model.spec.secrets_and_configs import PayloadSpec
from shoal.model.spec.service import ServiceSpec
from shoal.model.volumes.local_volumes import volume_mounts


class Withheld(Struct, frozen=True):
    """The names of the withheld variables, and the running privileged services by name."""

    names: frozenset[str] = frozenset()
    services: Mapping[str, ServiceSpec] = {}

    def hidden(self, values: Mapping[str, str]) -> dict[str, str]:
        """Return the values with stand-ins. An empty one stays, for `${NAME:-default}`."""
        return {n: withheld_value(n) if n in self.names and v else v for n, v in values.items()}

    def covering(self, variables: ProjectVariables) -> ProjectVariables:
        """Put stand-ins over a deploy's withheld values, and over those built from them."""
        names = set(self.names)
        for name, template in variables.derived.items():
            if referenced_names(template) & names:
                names.add(name)
        stored = {**variables.stored, **{name: withheld_value(name) for name in sorted(names)}}
        return replace(variables, stored=stored)

    def restored(
        self, app: str, request: DeployRequest, stored: Mapping[str, str]
    ) -> DeployRequest:
        """Replace the stand-ins in the secrets and driver options of privileged services.

        The write checks let a deployer change neither, nor give them to another service.
        """
        if not (values := {name: stored[name] for name in self.names & stored.keys()}):
            return request

        def filled(text: str) -> str:
            for name, value in values.items():
                text = text.replace(withheld_value(name), value)
            return text

        document, specs = copy.deepcopy(dict(request.document)), self.services.values()
        secrets = [name for spec in specs for name in secret_ids(spec)]
        for key, secret in definitions(document, "secrets").items():
            is_theirs = (secret.get("name") or secret_name(app, key)) in secrets
            if is_theirs and isinstance(secret.get("content"), str):
                secret["content"] = filled(secret["content"])
        running = {
            option
            for spec in specs
            for mount in volume_mounts(spec)
            if mount.volume_options and mount.volume_options.driver_config
            for option in mount.volume_options.driver_config.options.items()
        }
        for volume in definitions(document, "volumes").values():
            if isinstance(options := volume.get("driver_opts"), dict):
                texts = {
                    k: filled(text) for k, text in options.items() if isinstance(text, str)
                }
                options.update(texts.items() & running)
        used = {n: values.get(n, value) for n, value in request.variables.stored.items()}
        return replace(
            request, document=document, variables=replace(request.variables, stored=used)
        )


def stand_ins(
    names: Iterable[str], spec: ServiceSpec, payloads: Iterable[PayloadSpec]
) -> set[str]:
    """Return the variables whose stand-ins a service, its secrets or its configs have."""
    text = b"\n".join((msgspec.json.encode(spec), *(payload.data for payload in payloads)))
    return {name for name in names if withheld_value(name).encode() in text}


def check_no_stand_ins(request: DeployRequest) -> None:
    """Refuse a request that would deploy a stand-in instead of its value."""
    if names := request.variables.stored:
        used = [request.document.get(section) for section in ("services", *RESOURCE_KINDS)]
        check_not_withheld(msgspec.json.encode(used).decode(), names)


async def withheld_variables(
    operations: ClusterOperations, view: Tables, app: str, changes: Sequence[Change] = ()
) -> Withheld:
    """Return what deployers may not read, after these changes of the app's settings."""
    if not (changes or view.keyed(AppSettings, app)):
        return Withheld()
    checks, privileged = operations.checks, {}
    for spec in [service.spec for service in view.services_of_app(app)]:
        # An admin's command must not depend on the answers of all nodes.
        if checks.known_privileges(view, spec) or (
            caller_is_limited() and await checks.privileges(spec)
        ):
            privileged[spec.name] = spec
    names = await Withholding(operations, view, app, privileged).names(changes)
    withheld = Withheld(names.variables, privileged)
    if held_grants(view, current_caller()):
        return await _without_granted(operations, view, app, withheld)
    return withheld


async def _without_granted(
    operations: ClusterOperations, view: Tables, app: str, withheld: Withheld
) -> Withheld:
    """A push controls the services with its grants, so it gets the values that they have."""
    names, closed, finder = withheld.names, {}, UseFinder()
    sources = SourceHistory(view, operations.sealer, read_history(view, app)).running()
    for name, spec in withheld.services.items():
        if await operations.checks.ungranted_privileges(spec):
            closed[name] = spec
        elif names and (source := sources.get(name)):
            uses = await asyncio.to_thread(finder.of, source, spec)
            names -= {variable for variable in uses.concealed if source.is_stored(variable)}
    return Withheld(names, closed)


async def withheld_from_caller(operations: ClusterOperations, app: str) -> Withheld:
    if not caller_is_limited():
        return Withheld()
    return await withheld_variables(operations, operations.memory, app)
