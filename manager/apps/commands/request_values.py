"""Completes and checks a client's use of the app's stored variables in a deploy request."""

import asyncio
from collections.abc import Iterable, Iterator, Mapping

from msgspec.structs import replace

from manager.apps.files.admin_only_stand_ins import check_no_stand_ins, withheld_from_caller
from manager.apps.files.pasted_project import is_pasted
from manager.apps.files.stored_project import with_literal_values
from manager.apps.files.uses import UseFinder
from manager.apps.history.history_store import read_history
from manager.apps.history.service_source import DeployedProject, ServiceSource
from manager.apps.history.settings import read_settings
from manager.apps.history.source_history import SourceHistory
from manager.cluster_objects.operations import ClusterOperations
from manager.state.view import View
from manager.store.encryption import Sealer
from shoal.model.api.apps.deploys import DeployRequest
from shoal.model.apps.settings import ProjectVariables, label_notice
from shoal.model.apps.versions import short_name
from shoal.model.errors import FailedPrecondition
from shoal.model.formats.wording import first_names
from shoal.model.spec.service import ServiceSpec

_NAMED = 10


async def with_stored_values(
    operations: ClusterOperations, app: str, request: DeployRequest
) -> DeployRequest:
    """Return the request with withheld values, and with stored ones as plain text."""
    if request.origin is not None or (request.written and is_pasted(request.written)):
        request = replace(request, variables=replace(request.variables, is_complete=True))
    if not request.variables.stored:
        return request
    withheld = await withheld_from_caller(operations, app)
    values = read_settings(operations.memory, operations.sealer, app).values

    def complete() -> DeployRequest:
        document = with_literal_values(request.document, _source(request))
        whole = withheld.restored(app, replace(request, document=document), values)
        check_no_stand_ins(whole)
        return whole

    return await asyncio.to_thread(complete)


async def stored_value_notices(
    view: View, sealer: Sealer, app: str, request: DeployRequest, specs: Iterable[ServiceSpec]
) -> list[str]:
    """Return a notice for each stored value that the deploy newly puts into a label.

    The first deploy of a project without a Compose file names the values that it does not get.

    Raises:
        FailedPrecondition: the client knows no stored values, so its deploy would undo them.
    """
    settings = read_settings(view, sealer, app)
    if not (values := settings.values):
        return []
    if request.written is None:
        is_implied = request.origin is not None and not request.variables.stored
        unused = sorted(name for name in values if not settings.variables[name].services)
        is_told = is_implied and unused and not view.services_of_app(app)
        notice = (
            f"no service gets the stored value of {first_names(unused, _NAMED)}, because no"
            " Compose file names it: store it again for the service web (`--service web`)"
        )
        return [notice] if is_told else []
    running = SourceHistory(view, sealer, read_history(view, app)).running()
    uses_values = any(source.project.variables.stored for source in running.values())
    if uses_values and request.variables == ProjectVariables():
        raise FailedPrecondition(
            f"app {app} uses stored variables, and this client is too old for them: upgrade"
            " the `shoal` command"
        )
    return await asyncio.to_thread(
        lambda: [*_label_notices(_source(request), specs, running, values)]
    )


def _source(request: DeployRequest) -> ServiceSource:
    return ServiceSource(DeployedProject(request.written, request.variables))


def _label_notices(
    source: ServiceSource,
    specs: Iterable[ServiceSpec],
    running: Mapping[str, ServiceSource],
    values: Mapping[str, str],
) -> Iterator[str]:
    finder = UseFinder()
    for spec in specs:
        if names := finder.of(source, spec).in_labels.intersection(values):
            known = finder.of(running.get(spec.name, ServiceSource()), spec).in_labels
            yield from (label_notice(name, short_name(spec)) for name in sorted(names - known))
