"""A cluster whose services get canaries."""

import itertools
from typing import Any

from msgspec.structs import replace

from shoal.model.apps.records import AppOrigin, ProjectOrigin
from shoal.model.canary.records import CANDIDATE_OF_LABEL, Canary, CanaryPhase
from shoal.model.objects import Service
from tests.builders import make_spec, make_task
from tests.unit.manager.ingress.apps import Apps

OLD, NEW = "127.0.0.1", "127.0.0.2"
KEY = "Zk3-preview_key"
_NUMBERS = itertools.count()


class CanaryApps(Apps):
    """`canary` and `candidate` are those of the last call of `add_canary`."""

    def add_canary(
        self, service: Service, addresses: tuple[str, ...] = (NEW,), **more: Any
    ) -> None:
        labels = {CANDIDATE_OF_LABEL: service.spec.name}
        spec = make_spec(name=f"candidate{next(_NUMBERS)}", labels=labels, image="app:2")
        self.candidate = self.add(spec, addresses)
        self.canary = Canary(
            id=Canary.id_for(service.id),
            app="shop",
            rollout="r1",
            app_version=2,
            spec_version=service.spec_version,
            candidate=self.candidate.id,
            phase=CanaryPhase.SERVING,
        )
        self.change(**more)

    def change(self, **fields: Any) -> None:
        phase = CanaryPhase(fields.pop("phase", self.canary.phase))
        self.canary = replace(self.canary, phase=phase, **fields)
        self.view.put(self.canary)

    def update(self, service: Service, address: str = NEW, image: str = "app:2") -> Service:
        """Give a service of a deployed app another image, and one task that runs it."""
        origin = ProjectOrigin(directory="/shop")
        self.view.put(AppOrigin(id=AppOrigin.id_for("shop"), origin=origin))
        spec = replace(service.spec, task_template=make_spec(image=image).task_template)
        service = replace(service, spec=spec, spec_version=service.spec_version + 1)
        self.view.put(service)
        self.view.put(
            make_task(f"{spec.name}@{address}", service, node="n2", addresses=(address,))
        )
        return service
