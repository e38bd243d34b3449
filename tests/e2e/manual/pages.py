"""Reads the runnable parts of a manual page, and compares and rewrites its output.

| in the page | meaning |
| --- | --- |
| a `console` block | `$ command` runs on m1, `w1$ command` on w1; other lines are output |
| a block with `title="FILE"` | writes that file; a `diff` block edits it |
| `<!-- run: COMMAND -->` | runs a command that the reader does not see |
| `<!-- wait: COMMAND -->` | repeats such a command until it succeeds |
| `<!-- fails -->` | the last command of the next `console` block must fail |
| `<!-- continues PAGE -->` | runs after that page, with its files and its apps |
"""

import re
from dataclasses import dataclass
from itertools import groupby
from pathlib import Path

TUTORIAL = Path(__file__).resolve().parents[3] / "docs/tutorial.md"
"""It creates its own cluster, in `tests/e2e/test_tutorial.py`."""

_PART = re.compile(
    r'^```(?P<language>\w*)(?: title="(?P<file>[^"]+)")?\n(?P<text>.*?)^```$'
    r"|^<!-- (?P<directive>run:|wait:|fails) (?P<command>.*?) ?-->$",
    re.MULTILINE | re.DOTALL,
)
_COMMAND = re.compile(r"^([mw]\d)?\$ ((?:.*\\\n)*.*)\n", re.MULTILINE)
_CONTINUES = re.compile(r"^<!-- continues (\S+) -->$", re.MULTILINE)

_VARYING = {
    r"\d{4}-\d\d-\d\d([ T]\d\d:\d\d(:\d\d(\.\d+)?)?(Z|\+00:00)?)?|\d{8}T\d{6}Z": "DATE",
    r"(?i:(less than an?|about an?|\d+) ?(second|minute|hour|[smh])s? ago|just now)": "AGO",
    r"\b\d+(\.\d+)? ?m?s\b": "DURATION",
    r"\b\d+(\.\d+)? ?([kKMG]i?B|bytes)\b": "SIZE",
    r"\b([0-9A-F]{2}:){15,}[0-9A-F]{2}\b|(?<=code=)[\w.-]+": "SECRET",
    r"(?<=SHA256:)\S+|(?<=ssh-ed25519 )\S+|(?<=\?key=)\w+": "KEY",
    r"\b([0-9a-f]{64}|[0-9a-z]{25}|(?=[a-z]*\d)[0-9a-z]{12})\b": "ID",
    r"^[a-z]{12}(?=  )": "ID",
    r"\b\d+ of \d+(?= probes failed| on the old)": "PROBES",
    r"(?<=: not judged: ).*": "COUNTS",
    r"\b\d+ keys\b": "KEYS",
    r"(?<![\d.])0\.\d+\.\d+(?![\d.])": "VERSION",
    r"(?<=Pebble Intermediate CA )[0-9a-f]+": "ID",
    r"(?<=the disk of )[mw]\d\b": "NODE",
    r"^(\S+) on [mw]\d:": r"\1 on NODE:",
    r"(?i:(volume \S+|\w+_data)( on)? +[mw]\d\b)": r"\1 on NODE",
    r"([Vv]olume +\S+ +\w+ +on|stops? without) [mw]\d\b": r"\1 NODE",
    r"\b\d{8}-\d{6}\b|\bshoal-[a-z]{12}(?=-DATE)|\bshoal-ID(?=-DATE)": "BACKUP",
    r"192\.0\.2\.\d+(, 192\.0\.2\.\d+)+": "NODE ADDRESSES",
    r"\b(10|172)\.\d+\.\d+\.\d+\b": "IP",
}
_TASK = re.compile(r"\b[a-z][\w-]*\.[mw]?\d+\b")
_NODE = re.compile(r"\b[mw]\d\b")
_PROGRESS_ROW = re.compile(r"^ ?[✔✘] ")


@dataclass(frozen=True)
class Command:
    """A command of a `console` block, with the output that the page shows."""

    node: str
    line: str
    output: str

    def __str__(self) -> str:
        return f"{self.node}$ {self.line}\n{self.output}"


@dataclass(frozen=True)
class ConsoleBlock:
    number: int
    commands: list[Command]
    fails: bool


@dataclass(frozen=True)
class FileBlock:
    name: str
    text: str
    is_diff: bool

    def write(self, directory: Path) -> None:
        path, text = directory / self.name, self.text
        if self.is_diff:
            lines = text.splitlines()
            old = "".join(f"{line[1:]}\n" for line in lines if not line.startswith("+"))
            new = "".join(f"{line[1:]}\n" for line in lines if not line.startswith("-"))
            text = path.read_text()
            assert text.count(old) == 1, f"the diff does not apply to {self.name}:\n{text}"
            text = text.replace(old, new)
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_text(text)


@dataclass(frozen=True)
class HiddenCommand:
    line: str
    repeat: bool


Step = ConsoleBlock | FileBlock | HiddenCommand


def read_steps(page: Path) -> list[Step]:
    steps: list[Step] = []
    fails = False
    for number, part in enumerate(_PART.finditer(page.read_text())):
        if part["directive"] == "fails":
            fails = True
        elif part["directive"]:
            steps.append(HiddenCommand(part["command"], repeat=part["directive"] == "wait:"))
        elif part["file"]:
            steps.append(FileBlock(part["file"], part["text"], part["language"] == "diff"))
        elif part["language"] == "console":
            steps.append(ConsoleBlock(number, _commands(part["text"]), fails))
            fails = False
    return steps


def _commands(text: str) -> list[Command]:
    before, *fields = _COMMAND.split(text)
    assert not before, f"a console block must begin with a command:\n{text}"
    triples = zip(fields[::3], fields[1::3], fields[2::3], strict=True)
    return [Command(node or "", line, output) for node, line, output in triples]


def rewrite_block(page: Path, block: ConsoleBlock, commands: list[Command]) -> None:
    text = page.read_text()
    start, end = list(_PART.finditer(text))[block.number].span("text")
    page.write_text(text[:start] + "".join(map(str, commands)) + text[end:])


def find_sequences(docs: Path) -> list[list[Path]]:
    """Return the pages that have `console` blocks, each with the pages that continue it."""
    pages = [page for page in sorted(docs.rglob("*.md")) if "```console" in page.read_text()]
    following: dict[Path, Path] = {}
    for page in pages:
        for name in _CONTINUES.findall(page.read_text()):
            previous = (page.parent / name).resolve()
            assert previous in pages, f"{page} continues {name}, which runs no command"
            assert previous not in following, f"two pages continue {name}"
            following[previous] = page
    sequences = [[page] for page in pages if page not in following.values()]
    for sequence in sequences:
        while sequence[-1] in following:
            sequence.append(following[sequence[-1]])
    return sequences


def comparable(output: str) -> list[str]:
    """Return the output's lines without what differs between two correct runs.

    That is IDs, times, sizes, container IP addresses, the node that a task got, column widths,
    and the order of progress rows and of lines about tasks.
    """
    lines = []
    for line in output.splitlines():
        for pattern, name in _VARYING.items():
            line = re.sub(pattern, name, line)
        if _TASK.search(line):
            line = _NODE.sub("NODE", line)
        lines.append(" ".join(line.split()))
    groups = groupby(lines, lambda line: bool(_PROGRESS_ROW.match(line) or _TASK.search(line)))
    return [
        line for any_order, group in groups for line in (sorted if any_order else list)(group)
    ]
