"""Rule 3: a migration is a fact about the data, which outlives its task, node and leader."""

from collections.abc import Iterator
from math import inf

from tests.simulation.lifecycle.story import MOVE, RELEASES, Failure, Story, word
from tests.simulation.releases.seen import End, Kind, Volume, Work

NOTICED = 2.0
"""A command cannot know of a task that began less than so many seconds before it."""


def check(story: Story) -> Iterator[Failure]:
    for volume, work in story.works():
        if work.by.program.kind is Kind.JOB and not work.by.program.migrates:
            continue  # rule 4 is about other jobs
        if work.by.program.kind is Kind.DATABASE and not work.by.has_check:
            continue  # as in Compose, it counts as ready when its process runs
        for one in (_rolled_back, _ended_silently, _forgotten, _second_migration):
            yield from one(story, volume, work)


def _rolled_back(story: Story, _volume: Volume, work: Work) -> Iterator[Failure]:
    """Shoal does not by itself roll back a service that may be migrating, unless it exited."""
    runs = story.runs_of(work.by.service)
    has_exited = any(run.end is End.EXITED and run.began >= work.by.began for run in runs)
    owners = story.commands_of("restart", "stop", "abort", until=work.ended)
    if work.by.is_canary and any(command.began > work.by.began for command in owners):
        return  # the owner has ended the canary, which the deploy reports as a rollback
    for command in story.commands_of("deploy", until=work.began)[-1:]:
        if work.was_cut_off and not has_exited and work.by.service in command.rolled_back:
            sentence = f"`{command}` rolled {work.by.service} back after {work} was cut off"
            yield Failure(3, "rollback-on-half-migrated-data", command.ended, sentence)


def _ended_silently(story: Story, _volume: Volume, work: Work) -> Iterator[Failure]:
    """A command that would end a migrating task says so first. Without one, it goes on."""
    run = work.by
    if not work.was_cut_off or story.faults_in(run.began, run.ended):
        return
    later = story.commands_of(
        *RELEASES, "restart", "stop", "drain", "scale", "restore", MOVE, until=run.ended
    )
    later = [
        c for c in later if c.began > run.began and (c.verb != "drain" or c.target == run.node)
    ]
    if len(story.changes(run.began - NOTICED, run.ended)) <= 1 and not later:
        yield Failure(3, "migration-stopped-by-shoal", run.ended, f"{work} was cut off")
    if not later or later[0].began < run.began + NOTICED:
        return
    notices = [text for command in later for text in command.notices(until=run.ended)]
    if not any("migrat" in text or "import" in text for text in notices):
        sentence = f"`{later[-1]}` ended {work} without a warning"
        yield Failure(3, "migration-ended-without-warning", run.ended, sentence)


def _forgotten(story: Story, volume: Volume, work: Work) -> Iterator[Failure]:
    """`status` names an interrupted start, at least until the data is whole or new."""
    later = (other for other in volume.works if other.began > work.began)
    redone = min((other.began for other in later if other.what == work.what), default=inf)
    gone = min(volume.removed, _replaced_at(story, volume))
    for status in story.commands_of("status"):
        is_half_done = work.ended + NOTICED < status.began < min(redone, gone)
        is_said = status.exit_code != 0 or status.says(word(work.by.service), "interrupted")
        if work.was_cut_off and is_half_done and not is_said:
            sentence = f"`status` does not say that {work} was interrupted"
            yield Failure(3, "interrupted-start-forgotten", status.began, sentence)


def _replaced_at(story: Story, volume: Volume) -> float:
    """Return when a new volume took the place of one on a removed node."""
    namesakes = (other.created for other in story.volumes if other.name == volume.name)
    return min((at for at in namesakes if volume.node in story.removed_nodes(at)), default=inf)


def _second_migration(story: Story, volume: Volume, work: Work) -> Iterator[Failure]:
    """During an update, no further task starts beside one that is migrating.

    First starts begin together, and a node that is broken may be unable to stop its task.
    """
    if not volume.schema_at(work.began) or story.has_broken_node(work.began, work.began):
        return
    for other in volume.works:
        is_same_release = other.by.program == work.by.program
        if is_same_release and other.began < work.by.began and work.began < other.ended:
            yield Failure(3, "second-migration-at-once", work.began, f"{work} joins {other}")
