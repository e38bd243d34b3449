"""What must hold of canaries, rollouts and autoscaling, after each revision and at rest."""

from collections import Counter
from collections.abc import Iterator, Mapping

from manager.apps.plan.steps import Action
from manager.state.replicas import effective_replicas
from manager.state.view import View, is_stopped
from shoal.model.apps.versions import AppVersion, VersionState, app_of
from shoal.model.autoscaling.records import ServiceScale
from shoal.model.autoscaling.settings import active_scale_settings
from shoal.model.backups.volume_backups import AppRestore
from shoal.model.canary.records import Canary, CanaryPhase, is_candidate
from shoal.model.defaults import image_of
from shoal.model.ids import NodeID, ServiceID
from shoal.model.objects import Service
from shoal.model.rollouts import AppRollout
from shoal.model.shutdowns import NodeShutdown
from shoal.model.states import TaskState
from tests.simulation.releases.traefik import Traefik
from tests.simulation.truth import Revision, Truth

MOST_WRITES = 10
_PASSED = (CanaryPhase.PROMOTING, CanaryPhase.PROMOTED, CanaryPhase.SKIPPED)
"""A canary without room is skipped, and the command says so."""
_UNDECIDED = (CanaryPhase.STARTING, CanaryPhase.SERVING)


class Canaries:
    """A service is untouched until its canary has passed, and an ended canary stays so.

    An image names a release. A later rollout of the same image may do without a canary.
    """

    def __init__(self, truth: Truth) -> None:
        self._truth = truth
        self.is_faultless = False
        self._writes: Counter[ServiceID] = Counter()
        self._not_passed: dict[ServiceID, tuple[str, ServiceID, str]] = {}
        self._images: dict[ServiceID, str] = {}

    def check(self, revision: Revision) -> None:
        for event in revision.events:
            if isinstance(event.after, Service) and is_candidate(event.after.spec.labels):
                self._images[event.after.id] = image_of(event.after.spec)
        for event in revision.events:
            if isinstance(event.after, Canary):
                self._canary(event.before, event.after)
        for event in revision.events:
            if isinstance(event.before, Service) and isinstance(event.after, Service):
                self._service(event.before, event.after)
        self._stops(revision)

    def _canary(self, before: Canary | None, after: Canary) -> None:
        image, say = self._images.get(after.candidate, ""), self._truth.report
        message = after.result.message if after.result else ""
        self._truth.say(f"canary of {image}: {after.phase}, {after.share} %. {message}")
        self._writes[after.candidate] += 1
        if self._writes[after.candidate] > MOST_WRITES:
            say(f"the canary of {image} was written more than {MOST_WRITES} times")
        if after.phase in _PASSED:
            self._not_passed.pop(after.candidate, None)
        elif after.phase in _UNDECIDED:
            self._not_passed[after.candidate] = after.rollout, after.service_id, image
        if before is None or before.candidate != after.candidate:
            return
        if before.has_ended and before.phase is not after.phase:
            say(f"the canary of {image} was {before.phase}, and is {after.phase} now")
        is_judged = after.result is not None and after.result.is_judged
        if self.is_faultless and after.has_failed and is_judged and image.startswith("good"):
            say(f"the judge has rolled {image} back")

    def _service(self, before: Service, after: Service) -> None:
        image = image_of(after.spec)
        rollout = self._truth.view.keyed(AppRollout, app_of(after.spec.labels))
        release = rollout and rollout.uid, after.id, image
        if image != image_of(before.spec) and release in self._not_passed.values():
            self._truth.report(f"{after.spec.name} got {image}, whose canary has not passed")

    def _stops(self, revision: Revision) -> None:
        truth = self._truth
        for _, task in revision.stops():
            service = truth.view.service(task.service_id)
            canary = truth.view.keyed(Canary, task.service_id)
            if service is None or canary is None or canary.phase not in _UNDECIDED:
                continue
            restore = truth.view.keyed(AppRestore, app_of(service.spec.labels))
            if restore is not None and not restore.has_ended:
                continue  # it restarts the clients of the restored services
            is_current = image_of(task.service_spec) == image_of(service.spec)
            is_own_doing = service.spec_version != canary.spec_version or service.update
            if is_current and not (is_own_doing or is_stopped(truth.view, service)):
                others = [
                    other
                    for other in truth.view.tasks_of_service(service.id)
                    if other.wanted and other.status.state is TaskState.RUNNING
                ]
                is_needed = len(others) < effective_replicas(truth.view, service)
                is_leaving = task.node_id and truth.view.keyed(NodeShutdown, task.node_id)
                if is_needed and not is_leaving and not truth.recently_unfit(task.node_id):
                    truth.report(f"{truth.name(task)} was stopped during a canary")


class Scaling:
    """Autoscaling keeps its limits, leaves the spec alone, and takes nothing from a release."""

    def __init__(self, truth: Truth) -> None:
        self._truth = truth
        self.changes = 0

    def check(self, revision: Revision) -> None:
        view, say = self._truth.view, self._truth.report
        for event in revision.events:
            if not isinstance(record := event.after, ServiceScale) or not record.changes:
                continue
            change, service = record.changes[-1], view.service(record.id.partition("/")[2])
            if service is None:
                say(f"{record.id} was written for no service")
                continue
            name, settings = service.spec.name, active_scale_settings(service.spec)
            if (
                isinstance(event.before, ServiceScale)
                and event.before.changes == record.changes
            ):
                continue
            self.changes += 1
            self._truth.say(f"{name}: {change.before} -> {change.after}: {change.reason}")
            if settings is None or is_stopped(view, service):
                say(f"{name} was scaled against a user's will")
            elif not settings.min <= record.replicas <= settings.max:
                say(f"{name} was scaled to {record.replicas}, beyond its limits")
            if change.before == change.after:
                say(f"the replicas of {name} were written and did not change")
            removed = change.before - change.after
            if service.update is not None and removed > _slots_without_node(view, service):
                say(f"{name} was scaled down during an update")


def _slots_without_node(view: View, service: Service) -> int:
    """A release gives up the replicas for which the scheduler has found no node.

    It would also give up a running one for its reservations, which no service here has.
    """
    tasks = view.tasks_of_service(service.id)
    refused = {task.slot for task in tasks if task.wanted and task.status.err}
    return len(refused - {task.slot for task in tasks if task.node_id is not None})


def unfinished_releases(view: View, traefiks: Mapping[NodeID, Traefik]) -> Iterator[str]:
    """Return a message for everything that a release has left behind or half done."""
    for service in view.services():
        if is_candidate(service.spec.labels):
            yield f"candidate {service.spec.name} is left"
    for record in (*view.all_keyed(Canary), *view.all_keyed(ServiceScale)):
        if view.service(record.id.partition("/")[2]) is None:
            yield f"{record.id} is left of a service that is gone"
        elif isinstance(record, Canary) and not record.has_ended:
            yield f"a canary of {record.app} is {record.phase}"
    for node, traefik in traefiks.items():
        services = traefik.routing.http.get("services", {}) if view.node(node) else ()
        if any(name.startswith("new!") for name in services):
            yield f"Traefik on {node} still splits requests"
    for rollout in view.all_keyed(AppRollout):
        yield from _half_done(view, rollout)


def _half_done(view: View, rollout: AppRollout) -> Iterator[str]:
    version = view.keyed(AppVersion, f"{rollout.app}/{rollout.app_version}")
    newer = view.keyed(AppVersion, f"{rollout.app}/{rollout.app_version + 1}")
    if rollout.result is None:
        yield f"the rollout of {rollout.app} has not ended"
    elif version is None:
        yield f"the rollout of {rollout.app} is left of a version that is gone"
    elif not rollout.is_last_version:
        if any(step.action != Action.KEEP.value for step in rollout.services.values()):
            yield f"the rollout of {rollout.app} has changed a service without a version"
    elif rollout.result.succeeded and newer is None:
        if version.state is not VersionState.DEPLOYED:
            yield f"{rollout.app} is rolled out, but its version is {version.state}"
        for name, spec in version.services.items():
            service = view.service_named(name)
            if service is None or image_of(service.spec) != image_of(spec):
                yield f"{rollout.app} is rolled out, but {name} is not updated"


def too_few_replicas(view: View, name: str, rate: int) -> Iterator[str]:
    """Return a message if an autoscaled service has too few replicas for its requests."""
    service = view.service_named(name)
    settings = active_scale_settings(service.spec) if service else None
    if settings is not None and not is_stopped(view, service):
        replicas = effective_replicas(view, service)
        if replicas < settings.max and replicas * settings.requests * 1.25 < rate:
            yield f"{name} has {replicas} replicas for {rate} requests a second"
