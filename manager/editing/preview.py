"""Says what an edit would do, and which requests of the Engine API carry it out.

The edit itself goes through those routes, so that roles, versions and the audit log treat it
like any other change.
"""

from collections.abc import Iterable, Iterator, Sequence
from datetime import datetime
from difflib import unified_diff
from hashlib import sha256

import msgspec

from manager.apps.forecast import service_forecast
from manager.apps.planner import Action, ServiceStep
from manager.apps.service_specs import resolved, with_network_names, with_update_defaults
from manager.control.services import ServiceUpdate, changed_service, new_service
from manager.editing.edits import Edit
from manager.store.draft import Draft
from manager.store.tables import Tables
from manager.view import View
from shoal.model.apps import short_name
from shoal.model.changes import Change, Create, Delete, Update
from shoal.model.compose.compose_text import compose_text
from shoal.model.defaults import image_registry
from shoal.model.errors import ClusterError, InvalidArgument
from shoal.model.ids import IdSource, ServiceID
from shoal.model.objects import Service
from shoal.model.problems import Request
from shoal.model.service_api import Preview
from shoal.model.spec.network import PREDEFINED_IDS
from shoal.model.spec.service import ServiceSpec
from shoal.model.validate.spec_errors import plain_sentence


def named(view: View, specs: Iterable[ServiceSpec]) -> list[ServiceSpec]:
    """Return stored specs with the names of their networks."""
    names: dict[str, str] = {identity: name for name, identity in PREDEFINED_IDS.items()}
    names |= {network.id: network.name for network in view.networks()}
    return [with_network_names(spec, names) for spec in specs]


def base_of(services: Iterable[Service]) -> str:
    """Return a word that changes with any of the specs."""
    versions = sorted((service.id, service.spec_version) for service in services)
    return sha256(msgspec.json.encode(versions)).hexdigest()[:16]


def difference(old: Iterable[ServiceSpec], new: Iterable[ServiceSpec]) -> tuple[str, ...]:
    """Return a unified diff of the Compose files, without its two lines of file names."""
    before, after = compose_text(old).splitlines(), compose_text(new).splitlines()
    return tuple(unified_diff(before, after, lineterm=""))[2:]


def preview(
    today: Tables, services: Sequence[Service], edit: Edit, now: datetime, ids: IdSource
) -> Preview:
    """Try an edit of these services on a copy of the cluster, with the Engine API's checks."""
    present, wanted = {one.spec.name: one for one in services}, {one.name for one in edit.specs}
    gone = [service for name, service in present.items() if name not in wanted]
    steps = [ServiceStep(action=Action.REMOVE, spec=one.spec, before=one) for one in gone]
    changes: list[Change] = [Delete(service) for service in gone]
    draft = Draft(today)
    draft.apply(changes)
    for spec in edit.specs:
        before = present.get(spec.name)
        after = _service(draft, spec, before, now, ids)
        if before is None or after.spec != before.spec:
            action = Action.UPDATE if before else Action.CREATE
            steps.append(ServiceStep(action=action, spec=after.spec, before=before))
            changes.append(Update(after) if before else Create(after))
            draft.apply(changes[-1:])
    results = (one.spec for one in map(draft.service_named, wanted) if one)
    return Preview(
        difference=difference(
            named(today, (one.spec for one in services)), named(today, results)
        ),
        changes=service_forecast(today, steps, changes, now, ids),
        notices=(*edit.notices, *_login_notices(steps)),
        requests=tuple(map(_request, steps)),
    )


def _login_notices(steps: Iterable[ServiceStep]) -> Iterator[str]:
    """As with Docker, an update keeps the stored login whichever registry the image names."""
    for step in steps:
        before, registry = step.before, image_registry(step.spec)
        if before and before.registry_auth and image_registry(before.spec) != registry:
            yield (
                f"services.{short_name(step.spec)}.image: the service's stored registry login"
                f" would be sent to {registry}; `docker service update --with-registry-auth`"
                " replaces it"
            )


def _service(
    view: View, spec: ServiceSpec, before: Service | None, now: datetime, ids: IdSource
) -> Service:
    try:
        spec = resolved(view, spec, before)
        if before is None:
            return new_service(
                view, with_update_defaults(view, spec, None), ServiceID(ids.new()), now
            )
        return changed_service(
            view, before, ServiceUpdate(spec=spec, version=before.version), now
        )
    except ClusterError as error:
        raise InvalidArgument(
            f"services.{short_name(spec)}: {plain_sentence(error)}"
        ) from error


def _request(step: ServiceStep) -> Request:
    before, body = step.before, msgspec.to_builtins(step.spec)
    if before is None:
        return Request(path="/services/create", body=body)
    if step.action is Action.REMOVE:
        return Request(method="DELETE", path=f"/services/{before.id}")
    return Request(path=f"/services/{before.id}/update?version={before.version}", body=body)
