"""Groups services that must migrate together: they share a network or a volume. Pure."""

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
    """A Swarm service being migrated, with its Shoal spec. `phase` is None until it stops."""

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
    """The networks, configs and secrets that a group's services need in Shoal."""

    networks: Sequence[str] = []
    configs: Sequence[str] = []
    secrets: Sequence[str] = []


class Group(Struct, frozen=True):
    """Services that stop and start together."""

    members: Sequence[Member]

    @property
    def names(self) -> list[str]:
        return [member.name for member in self.members]

    @property
    def pending(self) -> list[Member]:
        return [member for member in self.members if member.phase is not Phase.MOVED]

    @property
    def begun(self) -> list[Member]:
        return [member for member in self.members if member.phase is not None]

    @property
    def copied(self) -> list[VolumeCopy]:
        """Volumes already copied; Shoal may have changed them, so never recopy them."""
        return sorted(
            {v for member in self.members if member.is_copied for v in member.progress.volumes}
        )

    @property
    def uncopied(self) -> list[VolumeCopy]:
        return sorted(
            {v for member in self.members for v in member.progress.volumes} - {*self.copied}
        )

    @property
    def needs(self) -> Needs:
        containers = [container_of(member.spec) for member in self.pending]
        networks = {
            n.target for member in self.pending for n in member.spec.task_template.networks
        }
        return Needs(
            networks=sorted(networks - PREDEFINED_IDS.keys()),
            configs=sorted(
                {config.config_name for container in containers for config in container.configs}
            ),
            secrets=sorted(
                {secret.secret_name for container in containers for secret in container.secrets}
            ),
        )


def is_stopped(service: Service) -> bool:
    if (progress := progress_of(service)) and progress.has_ended:
        return True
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
    """Return the groups containing these services and stacks, or all groups."""
    found: list[tuple[set[object], list[Member]]] = []
    for service in survey.swarm.services.values():
        members = [_member(survey, service)]
        ties = _ties(members[0])
        for other in [candidate for candidate in found if candidate[0] & ties]:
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
    return next(group for group in groups_of(survey, [service]) if service in group.names)


def _ties(member: Member) -> set[object]:
    networks = {attachment.target for attachment in member.spec.task_template.networks}
    volumes = {mount.source for mount in named_volumes(member.spec) if "{{" not in mount.source}
    return {
        *(("network", network) for network in networks - PREDEFINED_IDS.keys()),
        *(("volume", volume) for volume in volumes | {v.name for v in member.progress.volumes}),
    }


def _known_as(group: Group) -> set[str]:
    return {*group.names, *(app_of(member.spec.labels) for member in group.members)} - {""}
