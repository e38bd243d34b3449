"""Rule 4: a job runs as often as its owner expects, and a service stays a service."""

from collections import Counter
from collections.abc import Iterator
from itertools import combinations
from math import inf

from tests.simulation.lifecycle.project import COMPLETED, HEALTHY
from tests.simulation.lifecycle.story import (
    AFTERWARDS,
    RELEASES,
    REMOVAL,
    Command,
    Failure,
    Story,
    word,
)
from tests.simulation.releases.seen import End, Kind, Run

SILENT_HOSTS = ("power cut", "reboot", "partition", REMOVAL)
"""The faults during which a host does not answer."""

_NODE_COMMANDS = ("drain", "pause", "activate")


def check(story: Story) -> Iterator[Failure]:
    jobs = [run for run in story.runs if run.program.kind is Kind.JOB]
    yield from _at_once(story, jobs)
    yield from _each_minute(story, jobs)
    yield from _under_a_restore(story, jobs)
    yield from _after_giving_up(story, jobs)
    yield from _dependencies(story)
    yield from _emptied_databases(story)
    yield from _workers(story)


def _at_once(story: Story, jobs: list[Run]) -> Iterator[Failure]:
    """A job has one run at a time while its host answers."""
    for first, second in combinations(jobs, 2):
        if first.service == second.service and first.runs_at(second.began):
            faults = story.faults_in(first.began, second.began)
            if not any(fault.kind in SILENT_HOSTS for fault in faults):
                kind = "job-doubled-by-lost-daemons" if faults else "job-runs-twice-at-once"
                recent = story.changes(second.began - AFTERWARDS, second.began)
                is_replaced = any(command.verb in (*RELEASES, "restart") for command in recent)
                if is_replaced and first.ended < second.began + AFTERWARDS:
                    kind = "job-starts-while-old-run-stops"
                yield Failure(4, kind, second.began, f"{second} starts beside {first}")


def _each_minute(story: Story, jobs: list[Run]) -> Iterator[Failure]:
    """A cron job runs to its end once for each scheduled time. Its schedule is each minute."""
    counts = Counter[tuple[str, int]]()
    for run in jobs:
        minute = int(run.began // 60)
        is_cron = story.ever(run.service, run.began, lambda s: s.is_cron and not s.restart)
        if is_cron and run.end is End.EXITED and not story.faults_in(60 * minute, run.began):
            counts[run.service, minute] += 1
            # A missed time may be made up for, and a command may ask for another run.
            if counts[run.service, minute] == 3 + len(story.changes(60 * minute, run.began)):
                kind = "failed-cron-run-repeats" if run.exit_code else "cron-run-repeats"
                yield Failure(4, kind, run.began, f"{run} is one run too many in its minute")


def _under_a_restore(story: Story, jobs: list[Run]) -> Iterator[Failure]:
    """A job that ran when a restore began has ended before the data is replaced."""
    for command in story.commands_of("restore"):
        swaps = [volume.created for volume in story.restored_by(command)]
        for run in (run for run in jobs if swaps and run.runs_at(command.began)):
            is_known_job = story.ever(run.service, run.began, lambda s: s.is_cron or s.migrates)
            is_reachable = not story.has_broken_node(command.began, min(swaps))
            if is_known_job and is_reachable and run.runs_at(min(swaps)):
                sentence = f"`{command}` replaces the data under {run}"
                yield Failure(4, "restore-under-a-job", min(swaps), sentence)


def _after_giving_up(story: Story, jobs: list[Run]) -> Iterator[Failure]:
    """A job that its deploy gave up on does not start later, unless the owner is told."""
    for command in story.commands_of("deploy"):
        if command.exit_code != 1 or command.says("goes on by itself|is unknown"):
            continue
        for run in jobs:
            is_late = run.began > command.ended + AFTERWARDS
            is_own = is_late and story.changes(command.began, run.began) == [command]
            service = command.file.get(run.service)
            if is_own and service and not service.is_cron:
                is_told = command.says(word(run.service), "repeat")
                if not is_told and not story.faults_in(command.began, run.began):
                    kind = "failed-job-repeats" if service.flaw else "job-starts-after-failure"
                    yield Failure(4, kind, run.began, f"{run} starts after `{command}` failed")
                    break


def _dependencies(story: Story) -> Iterator[Failure]:
    """A command starts a service that did not run only after its dependencies."""
    for command in story.commands_of("deploy", "start"):
        if not story.is_last(command):
            continue
        # A deploy starts nothing before its backup, but a crashing server restarts meanwhile.
        saved = [line.at for line in command.lines if line.state == "Saved"]
        for name in sorted({run.service for run in story.runs}):
            runs = [run for run in story.runs_of(name) if run.ended > command.began]
            if not runs or not command.began < runs[0].began < command.ended:
                continue
            is_early = runs[0].began < min(saved, default=0)
            if _is_restart(story, command, runs[0]) or (
                is_early and _has_crashed(story, runs[0])
            ):
                continue
            for needed, condition in sorted(_conditions(story, command, runs[0])):
                if not any(_meets(r, condition, runs[0].began) for r in story.runs_of(needed)):
                    sentence = f"`{command}` starts {runs[0]} before {needed} is {condition}"
                    yield Failure(4, "starts-before-dependency", runs[0].began, sentence)


def _conditions(story: Story, command: Command, run: Run) -> set[tuple[str, str]]:
    """Return the dependencies on which all files agree from which a run may come."""
    files = story.files(command.began)
    if command.verb == "deploy" and story.is_alone(command):
        files = [command.file]
    elif command.verb == "start" and (file := story.file_in_force(command.began)):
        files = [file]
    own = (file[run.service] for file in files if run.service in file)
    same = [service for service in own if service.program == run.program]
    if not same or any(service.is_cron for service in same):
        return set()
    return set.intersection(*(set(service.depends_on.items()) for service in same))


def _is_restart(story: Story, command: Command, run: Run) -> bool:
    """Whether the restart policy repeats a server that crashed before a command.

    The command cannot have started it: either the server is unchanged, or its old program runs.
    """
    earlier = [r for r in story.runs_of(run.service) if r.ended <= command.began]
    last = max(earlier, key=lambda r: r.ended, default=None)
    if last is None or last.end is not End.EXITED or not last.exit_code:
        return False
    versions = [file.get(run.service) for file in story.files(command.began)[-2:]]
    is_old = versions[-1] is not None and versions[-1].release != run.program.release
    is_same = last.program == run.program and (is_old or versions[0] == versions[-1])
    restarts = versions[0] is not None and versions[0].restart == "always"
    # After a stop, for example, it is the command that starts the server.
    changes = story.changes(last.ended, run.began)
    others = [c for c in changes if c is not command and c.verb not in _NODE_COMMANDS]
    return is_same and restarts and all(other.began < last.began for other in others)


def _has_crashed(story: Story, run: Run) -> bool:
    """Whether the service's last run before this one has failed by itself."""
    earlier = [r for r in story.runs_of(run.service) if r.ended <= run.began]
    last = max(earlier, key=lambda r: r.ended, default=None)
    return last is not None and last.end is End.EXITED and bool(last.exit_code)


def _meets(run: Run, condition: str, time: float) -> bool:
    if condition == COMPLETED:
        return run.ended <= time and run.end is End.EXITED and not run.exit_code
    return run.listens_at(time) if condition == HEALTHY else run.began <= time


def _emptied_databases(story: Story) -> Iterator[Failure]:
    """After exit 0, a migration that a service awaits has run on the present data."""
    works = [work for _, work in story.works()]
    for command in story.commands_of("deploy"):
        if command.exit_code != 0 or command.is_held or not story.is_last(command):
            continue
        file, began = command.file, story.first_of_overlap(command).began
        awaited = {n for s in file.values() for n, c in s.depends_on.items() if c == COMPLETED}
        for job in (file[name] for name in sorted(awaited) if file[name].migrates):
            for volume in story.volumes:
                is_new = began <= volume.created <= command.ended and volume.restored is None
                is_new &= command.ended < volume.removed  # or else it has moved on
                is_its = volume.name.endswith(f"_{file[job.database].volume}")
                # A simulated job outlives its database, and exits with 0. A real one fails.
                is_older = any(w.began < volume.created < w.finished < inf for w in works)
                if is_new and is_its and not is_older and not volume.schema_at(command.ended):
                    sentence = f"`{command}` exited with 0, and left {volume.name} unmigrated"
                    yield Failure(4, "no-migration-on-empty-data", command.ended, sentence)


def _workers(story: Story) -> Iterator[Failure]:
    """A replica that exits with 0 while others run does not turn its service into a job."""
    for command in story.commands_of("scale", *RELEASES):
        for name in {run.service for run in story.runs if run.program.recycles}:
            runs = story.runs_of(name)
            exits = (r.ended for r in runs if r.end is End.EXITED and r.ended < command.began)
            has_exited = any(run.began < at < run.ended for at in exits for run in runs)
            others_work = any(run.runs_at(command.began) for run in runs)
            is_refused = command.exit_code == 1 and command.says(word(name), "job")
            if has_exited and others_work and is_refused:
                sentence = f"`{command}` takes {name} for a job: {command.result}"
                yield Failure(4, "workers-become-a-job", command.ended, sentence)
