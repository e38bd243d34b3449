"""Formats the plans of `shoal import` for display. Pure."""

from collections.abc import Container, Iterable, Iterator, Mapping, Sequence
from shlex import join

from msgspec.structs import replace

from shoal.cli.migrate.findings import notes, title_of
from shoal.cli.migrate.groups import Member, Needs
from shoal.cli.migrate.move import Move
from shoal.cli.migrate.progress import NOWHERE
from shoal.cli.migrate.rollback import Return, data_constraints, extra_copies
from shoal.cli.migrate.survey import Survey
from shoal.cli.migrate.translation import new_labels
from shoal.common.error_text import printable
from shoal.model.defaults import Mode, is_job, job_schedule, mode_of, protocol_of
from shoal.model.formats.port_ranges import with_ranges
from shoal.model.formats.units import format_size
from shoal.model.shoal_labels import AT_UPDATES

Row = tuple[str, str]


def section(title: str, rows: Iterable[Row]) -> str:
    lines = [f"  {kind:<8} {printable(text)}\n" for kind, text in dict.fromkeys(rows)]
    return "".join([f"{title}\n", *lines, "\n"]) if lines else ""


def host_rows(survey: Survey) -> Iterator[Row]:
    for old in sorted(survey.swarm.nodes.values(), key=lambda node: node.name):
        if new := survey.successors.get(old.id):
            labels = "".join(f", label {k}={v}" for k, v in new_labels(survey, new).items())
            yield "host", f"{old.name} -> {new.name}{labels}"
        else:
            yield "host", f"{old.name} is not in Shoal: published ports will be closed there"


def move_rows(survey: Survey, plan: Move, filled: Container[str]) -> Iterator[Row]:
    yield from (
        ("job", _job(member)) if is_job(member.spec) else ("service", _service(member))
        for member in plan.group.members
    )
    yield from object_rows(survey, plan.group.needs, filled)
    for image in plan.images.values():
        way = f"copied from {survey.swarm.nodes[image.node].name}" if image.node else "pulled"
        if image.is_missing:
            way = "NOT FOUND: its job needs it for the next run"
        yield "image", f"{image.name.familiar}, {way}"
    for copy in plan.group.uncopied:
        new = survey.shoal.nodes.get(copy.new_node)
        title = title_of(survey, copy).removeprefix("volume ")
        yield "volume", f"{title} -> {new.name if new else '?'}, copied while stopped"
    yield from (("note", note) for note in notes(survey, plan.group))
    yield from (("PROBLEM", obstacle) for obstacle in plan.obstacles)


def _job(member: Member) -> str:
    schedule = job_schedule(member.spec)
    when = "its next update" if schedule == AT_UPDATES else schedule
    fate = f"does not run now, but at {when}"
    if member.progress.has_ended:
        fate = f"has ended in the Swarm, so it becomes a job that {fate}"
    return f"{member.name} ({member.phase or fate})"


def _service(member: Member) -> str:
    is_global = mode_of(member.spec) is Mode.GLOBAL
    facts = [
        "global"
        if is_global
        else f"{member.progress.running}/{member.progress.replicas} running",
        *with_ranges(
            f"port {p.published_port}/{protocol_of(p)}"
            for p in member.progress.ports
            if p.published_port
        ),
    ]
    return f"{member.name} ({member.phase or ', '.join(facts)})"


def object_rows(survey: Survey, needs: Needs, filled: Container[str] = ()) -> Iterator[Row]:
    kinds: list[tuple[str, Sequence[str], Mapping[str, object]]] = [
        ("network", needs.networks, survey.shoal.networks),
        ("config", needs.configs, survey.shoal.configs),
        ("secret", needs.secrets, survey.shoal.secrets),
    ]
    for kind, names, there in kinds:
        for name in names:
            is_new = kind == "secret" and name in filled
            fate = "replaces Shoal's" if is_new else "already in Shoal"
            yield kind, f"{name}, {fate}" if name in there else name


def _finished(member: Member) -> str:
    change = ("--replicas", str(member.progress.replicas))
    if mode_of(member.spec) is Mode.GLOBAL:
        change = ("--constraint-rm", NOWHERE)
    command = join(("docker", "service", "update", *change, member.name))
    return f"{member.name} has finished, so it stays stopped; `{command}` runs it again"


def return_rows(plan: Return) -> Iterator[Row]:
    for member in plan.group.begun:
        if is_job(member.spec):
            yield "job", f"{member.name}, as it is in the Swarm; it does not run"
            continue
        if member.name in plan.finished:
            yield "service", _finished(member)
            continue
        rules = "".join(
            f", constraint {constraint}" for constraint in data_constraints(plan.survey, member)
        )
        yield "service", f"{member.name}, with the spec that it had in the Swarm{rules}"
    for copy in plan.group.copied:
        files = (
            "replaced by Shoal's" if copy in plan.sources else "WITHOUT changes made in Shoal"
        )
        if copy in plan.sizes:
            files += f", about {format_size(plan.sizes[copy])}"
        yield "volume", f"{title_of(plan.survey, copy).removeprefix('volume ')}, {files}"
    if plan.sources:
        yield "note", "Docker does not report its free disk space: check that the volumes fit"
    for copy, host in extra_copies(plan.group):
        title = title_of(plan.survey, replace(copy, node=host)).removeprefix("volume ")
        yield "volume", f"{title}, replaced by a copy, since its slot may start there"
    yield from (("PROBLEM", obstacle) for obstacle in plan.obstacles)
