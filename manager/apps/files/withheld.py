"""The stored variables that deployers may not read, because of what they fill.

A deployer's client gets a stand-in for each, and the manager puts the value back where it was.
"""

import asyncio
import copy
from collections.abc import Iterable, Mapping
from typing import Any

import msgspec
from msgspec import Struct
from msgspec.structs import replace

from manager.apps.files.uses import UseFinder
from manager.apps.records.history_store import read_history
from manager.apps.records.service_source import ServiceSource
from manager.apps.records.settings import present, read_settings
from manager.apps.records.source_history import SourceHistory
from manager.apps.specs.spec_entries import container_of, entry_for, environment_of
from manager.control.operations import Operations
from shoal.common.compose.without_folder import definitions
from shoal.common.engine_http.callers import caller_is_limited
from shoal.model.api.apps import DeployRequest
from shoal.model.apps.settings import (
    check_not_withheld,
    secret_name,
    withheld_error,
    withheld_value,
)
from shoal.model.compose.long_form import RESOURCE_KINDS
from shoal.model.spec.service import ServiceSpec


class Withheld(Struct, frozen=True):
    """The values that the caller may not read, and the privileged services by name."""

    values: Mapping[str, str] = {}
    services: Mapping[str, ServiceSpec] = {}

    def restored(self, app: str, request: DeployRequest) -> DeployRequest:
        """Replace the stand-ins in driver options and in the secrets of privileged services.

        The write checks let a deployer change neither, nor give them to another service.
        """
        if not self.values:
            return request
        document = copy.deepcopy(dict(request.document))
        containers = map(container_of, self.services.values())
        names = [one.secret_name for container in containers for one in container.secrets]
        for key, secret in definitions(document, "secrets").items():
            if (secret.get("name") or secret_name(app, key)) in names:
                self._restore(secret, ("content",))
        for volume in definitions(document, "volumes").values():
            if isinstance(options := volume.get("driver_opts"), dict):
                self._restore(options, options)
        stored = {n: self.values.get(n, value) for n, value in request.variables.stored.items()}
        return replace(
            request, document=document, variables=replace(request.variables, stored=stored)
        )

    def _restore(self, holder: dict[str, Any], keys: Iterable[str]) -> None:
        for key in keys:
            for name, value in self.values.items() if isinstance(holder.get(key), str) else ():
                holder[key] = holder[key].replace(withheld_value(name), value)

    def check_unused(
        self, specs: Iterable[ServiceSpec], sources: Mapping[str, ServiceSource]
    ) -> None:
        """Refuse to give a value to another service. Reads files, so use a thread."""
        finder = UseFinder()
        for spec in specs if self.values else ():
            source = sources.get(spec.name, ServiceSource())
            if spec.name in self.services or source.project.written is None:
                continue
            names, entries = finder.of(source, spec).names, environment_of(spec)
            for name, value in self.values.items():
                if name in names or entries.get(name) == entry_for(name, value):
                    raise withheld_error(name)


def check_no_stand_ins(request: DeployRequest) -> None:
    """Refuse a request that would deploy a stand-in instead of its value."""
    if names := request.variables.stored:
        used = [request.document.get(section) for section in ("services", *RESOURCE_KINDS)]
        check_not_withheld(msgspec.json.encode(used).decode(), names)


async def withheld_variables(operations: Operations, app: str) -> Withheld:
    """Return what only fills secrets and driver options of the app's privileged services."""
    view, sealer = operations.memory, operations.sealer
    entries = present(read_settings(view, sealer, app).variables) if caller_is_limited() else {}
    specs = [service.spec for service in view.services_of_app(app)] if entries else []
    privileged = {spec.name: spec for spec in specs if await operations.writer.privileges(spec)}
    if not privileged:
        return Withheld()
    sources = SourceHistory(view, sealer, read_history(view, app)).running()

    def find() -> Withheld:
        finder, concealed, shown = UseFinder(), set[str](), set[str]()
        for spec in specs:
            if (source := sources.get(spec.name)) and source.project.written is not None:
                uses = finder.of(source, spec)
                own = uses.concealed if spec.name in privileged else frozenset()
                concealed |= own
                shown |= uses.names - own
        names = sorted((concealed - shown) & entries.keys())
        values = {
            n: entries[n].value for n in names if entries[n].value and not entries[n].services
        }
        return Withheld(values, privileged)

    return await asyncio.to_thread(find)
