"""Rule 5: within 10 s, a command names what it waits for."""

import re
from collections.abc import Iterator

from tests.simulation.lifecycle.story import Command, Failure, Line, Story, word
from tests.simulation.releases.seen import Flaw

SILENCE = 11.0
"""The rule's 10 s, and a second for the line to arrive."""
_WORDS = re.compile(r"[a-z]{3}")


def check(story: Story) -> Iterator[Failure]:
    for command in story.commands:
        end = min(command.interrupted, command.ended, story.ended)
        for since, until, line in _silences(command, end):
            if until - since > SILENCE:
                shown = f"only `{line}`" if line else "nothing that is unfinished"
                sentence = f"`{command}` shows {shown} for {until - since:.0f} s"
                yield Failure(5, _kind_of(command, line), since + SILENCE, sentence)
        yield from _wrong_ports(story, command)
        yield from _wrong_remedies(story, command)


def _wrong_remedies(story: Story, command: Command) -> Iterator[Failure]:
    """Nobody can start Shoal on a node without power."""
    for fault in (fault for fault in story.faults if fault.kind == "power cut"):
        for line in command.lines:
            is_off = line.at < fault.ended and story.faults_in(line.at, line.at) == [fault]
            if is_off and "systemctl" in line.text and f"node {fault.node}" in line.text:
                sentence = f"`{command}` says of a node without power: {line.text}"
                yield Failure(5, "wrong-remedy", line.at, sentence)


def _wrong_ports(story: Story, command: Command) -> Iterator[Failure]:
    """Only a person can end the wait for a routed port on which the program does not listen."""
    for run in story.runs if command.verb == "deploy" else ():
        service, due = command.file.get(run.service), run.listened + SILENCE
        is_own = service and service.domain and service.release == run.program.release
        if is_own and run.program.flaw is Flaw.WRONG_PORT and command.began < run.began:
            ends = command.interrupted, command.ended, story.ended
            is_waiting = not run.has_check and due < min(run.ended, *ends)
            is_named = command.says(rf"\b{run.port}\b|bad gateway", until=due)
            is_cut_off = command.says("no manager answers", until=due)
            is_excused = is_cut_off or story.has_broken_node(run.began, due)
            if is_waiting and not is_named and not is_excused:
                sentence = f"`{command}` does not say that {run} listens on {run.port}"
                yield Failure(5, "wrong-port-not-named", due, sentence)


def _kind_of(command: Command, line: Line | None) -> str:
    if command.verb == "stop":
        return "silent-stop"
    return "silent-line" if line else "silent-command"


def _silences(command: Command, end: float) -> Iterator[tuple[float, float, Line | None]]:
    """Yield the periods in which no wait is named, each with the line that is shown."""
    open_lines: dict[str, Line] = {}
    since, is_noted = command.began, False
    for line in (*command.lines, Line(end, "")):
        if not is_noted and not any(_WORDS.search(shown.text) for shown in open_lines.values()):
            yield since, line.at, next(iter(open_lines.values()), None)
        since = line.at
        if not line.subject:
            names = (subject.partition(" ")[2] for subject in open_lines)
            is_noted = any(re.search(word(name), line.text) for name in names)
            is_noted |= bool(re.search("wait|retry", line.text, re.IGNORECASE))
        elif line.is_done:
            open_lines.pop(line.subject, None)
            is_noted = False
        else:
            open_lines[line.subject] = line
