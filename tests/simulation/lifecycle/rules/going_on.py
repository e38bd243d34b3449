"""A person can always go on: the last command takes over from those that still run, and ends.

Its failures count for rule 5, since a refusal leaves the owner waiting. Rule 1 has the deploy.
"""

from collections.abc import Iterator

from tests.simulation.lifecycle.project import is_sound
from tests.simulation.lifecycle.story import (
    AFTERWARDS,
    INTERRUPTED,
    UPKEEP,
    Command,
    Failure,
    Story,
)

JUDGED = ("deploy", "rollback", "restore", "stop", *UPKEEP)
LONGEST = 300.0
"""No command that has the last word takes more seconds, with these programs."""
_JOB_WAIT = 600.0
"""How long the manual lets a deploy wait for a service that Shoal has made a job."""
_NOTHING_TO_DO = {
    "rollback": "no earlier version that worked|nothing to roll back",
    "restore": "has no backup|nothing to restore|is on a down or removed node",
}
"""The refusals that do not depend on what is in progress."""
_NEEDS_REMOVED_NODE = "node was removed|placement constraints"
"""Only a deploy can give up the data on a removed node, or a constraint to it."""


def check(story: Story) -> Iterator[Failure]:
    for command in story.commands_of(*JUDGED, "node rm"):
        if not story.has_last_word(command):
            continue
        longest = LONGEST + (_JOB_WAIT if story.awaits_former_worker(command) else 0)
        if min(command.ended, story.ended) > command.began + longest:
            sentence = f"`{command}` has not ended after {longest:g} s"
            yield Failure(5, "command-never-ends", command.began + longest, sentence)
        elif command.exit_code == 1 and not _may_fail(story, command):
            sentence = f"`{command}` fails: {command.result}"
            yield Failure(5, "command-does-not-take-over", command.ended, sentence)
        elif command.exit_code in (0, INTERRUPTED) and command.verb == "stop":
            yield from _stays_stopped(story, command)


def _may_fail(story: Story, command: Command) -> bool:
    if command.verb == "deploy" or story.meets_restore(command) or story.meets_removal(command):
        return True
    if command.is_unanswered and story.faults_in(command.began, command.ended):
        return True  # a restore does not repeat its first requests while no manager leads
    if story.meets_swap(command):
        return True
    if command.verb in UPKEEP:
        return _upkeep_may_fail(story, command)
    if "--with-data" in command.flags and not command.lines and command.says("no backup"):
        return True
    if command.verb not in _NOTHING_TO_DO:  # a deploy may have ended before it made the service
        runs = story.runs_of(command.target) if command.target else []
        is_absent = not any(run.runs_at(command.began) for run in runs)
        return is_absent and command.says("has no service")
    if story.removed_nodes(command.began) and command.says(_NEEDS_REMOVED_NODE):
        return True
    may_meet_mistake = command.lines and not all(map(is_sound, story.files(command.began)))
    needs_schema = any(s.schema for file in story.files(command.began) for s in file.values())
    may_meet_mistake = may_meet_mistake or (needs_schema and command.verb == "restore")
    return may_meet_mistake or command.says(_NOTHING_TO_DO[command.verb])


def _upkeep_may_fail(story: Story, command: Command) -> bool:
    """It works if the last release has worked, and no node is gone."""
    file = story.file_in_force(command.began)
    if file is None or not is_sound(file) or story.removed_nodes(command.ended):
        return True
    name = command.target.partition("=")[0]
    return bool(name) and name not in file


def _stays_stopped(story: Story, stop: Command) -> Iterator[Failure]:
    """Nothing that the stop has overruled starts a program before the next command."""
    later = [c.began for c in story.changes(stop.ended, story.ended) if c.began > stop.began]
    until = min(later, default=story.ended)
    for run in story.runs_of(stop.target) if stop.target else story.runs:
        is_late = run.began < until and run.ended > stop.ended + AFTERWARDS
        if is_late and until > stop.ended + AFTERWARDS:
            at = max(run.began, stop.ended)
            yield Failure(5, "runs-after-stop", at, f"{run} runs after `stop` exited with 0")
            return
