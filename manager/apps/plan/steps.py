"""What a plan does to one service. Pure."""

from collections.abc import Mapping
from enum import StrEnum

import msgspec
from msgspec.structs import replace

from manager.apps.compose.app_spec import Dependency
from manager.apps.services.service_specs import as_one_off, with_force_update
from manager.orchestration.tasks.slots import compare_specs
from manager.state.replicas import has_no_replicas
from manager.state.view import View
from shoal.model.apps.change_order import StepOrder
from shoal.model.apps.scale import is_same_spec, with_scale_of
from shoal.model.autoscaling.settings import most_replicas
from shoal.model.defaults import image_content, image_of
from shoal.model.formats.image_reference import without_digest
from shoal.model.objects import Service
from shoal.model.spec.service import ServiceSpec
from shoal.model.volumes.data_mounts import Storage, data_mounts


class Action(StrEnum):
    """A planned action on an object. A service is recreated if its mode changes."""

    CREATE = "create"
    UPDATE = "update"
    RECREATE = "recreate"
    REMOVE = "remove"
    KEEP = "keep"


class ServiceStep(msgspec.Struct, frozen=True, kw_only=True):
    """The planned action on one service.

    Attributes:
        before: the service at planning time.
        is_at_once: its update replaces all tasks together. The rollout decides that.
        is_overtaken: the kept service was written before the leader loaded the step. `spec` may
            have the replicas of that write, or all of it if the rollout has no version's specs.
    """

    action: Action
    spec: ServiceSpec
    before: Service | None
    depends_on: tuple[Dependency, ...] = ()
    credentials: str = ""
    is_at_once: bool = False
    is_overtaken: bool = False
    order: StepOrder = StepOrder()

    @property
    def replaces_tasks(self) -> bool:
        return self.before is not None and not compare_specs(self.before.spec, self.spec)[0]

    @property
    def deletes_containers(self) -> bool:
        """Whether containers end without a successor that could get their files."""
        if self.action in (Action.REMOVE, Action.RECREATE):
            return True
        before = self.before
        return before is not None and most_replicas(self.spec) < most_replicas(before.spec)

    @property
    def changes_service(self) -> bool:
        """Whether the step does more than restart the service, or run it again."""
        if self.before is None or self.action in (Action.REMOVE, Action.RECREATE):
            return True
        old, new = as_one_off(self.before.spec), as_one_off(self.spec)
        return old.mode != new.mode or not is_same_spec(old, new)

    @property
    def is_dropped(self) -> bool:
        """Whether the step removes the service, or scales it to 0."""
        if self.action is Action.UPDATE and self.before is not None:
            return has_no_replicas(self.spec) and not has_no_replicas(self.before.spec)
        return self.action is Action.REMOVE

    @property
    def is_added(self) -> bool:
        """Whether the service is new, or the step scales it up from 0."""
        if self.before is None:
            return True
        is_update = self.action is Action.UPDATE
        return (
            is_update and has_no_replicas(self.before.spec) and not has_no_replicas(self.spec)
        )

    @property
    def spec_change(self) -> tuple[ServiceSpec | None, ServiceSpec | None]:
        """The spec before and after the step; None if the service does not exist."""
        before = self.before.spec if self.before is not None else None
        return before, self.spec if self.action is not Action.REMOVE else None

    @property
    def new_storage(self) -> list[Storage]:
        """The named volumes and host paths that the service newly writes to."""
        old = data_mounts(self.before.spec).values() if self.before is not None else ()
        new = dict.fromkeys(data_mounts(self.spec).values())
        return [storage for storage in new if storage not in old]

    @property
    def lost_storage(self) -> set[Storage]:
        """The named volumes and host paths that an updated service no longer writes to."""
        old = data_mounts(self.before.spec).values() if self.before is not None else ()
        return set(old).difference(data_mounts(self.spec).values())

    def has_program_of(self, other: ServiceStep) -> bool:
        """Whether two services run the same image, or two tags of one repository."""
        is_same_image = image_content(self.spec) == image_content(other.spec)
        return is_same_image or _repository(self.spec) == _repository(other.spec)


def _repository(spec: ServiceSpec) -> tuple[str, str]:
    folder, _, name = without_digest(image_of(spec)).rpartition("/")
    return folder, name.partition(":")[0]


def refreshed(view: View, step: ServiceStep, scales: Mapping[str, ServiceSpec]) -> ServiceStep:
    """Return a step with its service's restarts, and its replicas unless `scales` has some."""
    present = view.service_named(step.spec.name)
    if present is None or step.action is Action.REMOVE:
        return step
    if step.action is Action.KEEP and is_same_spec(step.spec, present.spec):
        return replace(step, spec=present.spec)
    restarts = max(spec.task_template.force_update for spec in (step.spec, present.spec))
    scaled = with_scale_of(step.spec, scales.get(step.spec.name, present.spec))
    return replace(step, spec=with_force_update(scaled, restarts))
