"""Tells whether a release may have migrated data, which a rollback would not undo. Pure."""

from collections.abc import Iterable

from manager.state.app_policies.service_data import app_has_data
from manager.state.view import View
from shoal.model.defaults import image_content, is_job, is_periodic
from shoal.model.spec.service import ServiceSpec
from shoal.model.spec.task import ContainerSpec


def may_have_migrated(
    view: View, app: str, changes: Iterable[tuple[ServiceSpec | None, ServiceSpec]]
) -> bool:
    """Judge the changed services, each given by its earlier and its new spec.

    A job can also migrate a database outside the app.
    """
    has_data = app_has_data(view, app)
    return any(
        (is_job(new) and not is_periodic(new))
        or (has_data and (is_job(new) or old is None or _program(old) != _program(new)))
        for old, new in changes
    )


def _program(spec: ServiceSpec) -> tuple[str, ...]:
    container = spec.task_template.container_spec or ContainerSpec()
    return image_content(spec), *container.command, *container.args
