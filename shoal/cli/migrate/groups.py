"""Which services move together: those that share a network or a volume. Pure."""

from collections.abc import Sequence

from msgspec import Struct

from shoal.cli.migrate.inventory import Service, container_of, placement_of
from shoal.cli.migrate.progress import NOWHERE, Phase, Progress, VolumeCopy, progress_of
from shoal.cli.migrate.survey import Survey
from shoal.cli.migrate.translation import first_progress, named_volumes, new_spec
from shoal.model.apps.versions import app_of
from shoal.model.defaults import is_job, replicas_of
from shoal.model.errors import NotFound
from shoal.model.spec.network import PREDEFINED_IDS
from shoal.model.spec.service import ServiceSpec


class Member(Struct, frozen=True, kw_only=True):
    """A service of the Swarm with its spec for Shoal. It has no phase until it is stopped."""

    old: Service
    spec: ServiceSpec
    progress: Progress
    phase: Phase | None

    @property
    def name(self) -> str:
        return self.spec.name

    @property
    def is_copied(self) -> bool:
        return self.phase not in (None, Phase.STOPPED)


class Needs(Struct, frozen=True, kw_only=True):
    """The names of objects that have to be in Shoal."""

    networks: Sequence[str] = []
    configs: Sequence[str] = []
    secrets: Sequence[str] = []


class Group(Struct, frozen=True):
    """Services that stop and start together."""

    members: Sequence[Member]

    @property
    def names(self) -> list[str]:
        return [one.name for one in self.members]

    @property
    def pending(self) -> list[Member]:
        return [one for one in self.members if one.phase is not Phase.MOVED]

    @property
    def begun(self) -> list[Member]:
        return [one for one in self.members if one.phase is not None]

    @property
    def copied(self) -> list[VolumeCopy]:
        """The volumes that Shoal may have written to. They are never copied over."""
        return sorted(
            {v for one in self.members if one.is_copied for v in one.progress.volumes}
        )

    @property
    def uncopied(self) -> list[VolumeCopy]:
        return sorted(
            {v for one in self.members for v in one.progress.volumes} - {*self.copied}
        )

    @property
    def needs(self) -> Needs:
        containers = [container_of(one.spec) for one in self.pending]
        networks = {n.target for one in self.pending for n in one.spec.task_template.networks}
        return Needs(
            networks=sorted(networks - PREDEFINED_IDS.keys()),
            configs=sorted({one.config_name for each in containers for one in each.configs}),
            secrets=sorted({one.secret_name for each in containers for one in each.secrets}),
        )


def is_stopped(service: Service) -> bool:
    if service.spec.mode.replicated is not None:
        return not replicas_of(service.spec)
    return is_job(service.spec) or NOWHERE in placement_of(service.spec).constraints


def _member(survey: Survey, service: Service) -> Member:
    stored = progress_of(service)
    progress = stored or first_progress(survey, service)
    return Member(
        old=service,
        spec=new_spec(survey, service, progress),
        progress=progress,
        phase=stored.phase if stored else None,
    )


def groups_of(survey: Survey, names: Sequence[str]) -> list[Group]:
    """Return the groups of these services and stacks, or all."""
    found: list[tuple[set[object], list[Member]]] = []
    for service in survey.swarm.services.values():
        members = [_member(survey, service)]
        ties = _ties(members[0])
        for other in [each for each in found if each[0] & ties]:
            found.remove(other)
            ties, members = ties | other[0], members + other[1]
        found.append((ties, members))
    groups = [Group(sorted(members, key=lambda one: one.name)) for _, members in found]
    for name in names:
        if not any(name in _known_as(group) for group in groups):
            raise NotFound(f"the Swarm has no service or stack {name}")
    chosen = (group for group in groups if not names or _known_as(group).intersection(names))
    return sorted(chosen, key=lambda group: group.names)


def group_with(survey: Survey, service: str) -> Group:
    return next(one for one in groups_of(survey, [service]) if service in one.names)


def _ties(member: Member) -> set[object]:
    networks = {one.target for one in member.spec.task_template.networks}
    volumes = {one.source for one in named_volumes(member.spec) if "{{" not in one.source}
    return {
        *(("network", one) for one in networks - PREDEFINED_IDS.keys()),
        *(("volume", one) for one in volumes | {v.name for v in member.progress.volumes}),
    }


def _known_as(group: Group) -> set[str]:
    return {*group.names, *(app_of(one.spec.labels) for one in group.members)} - {""}
