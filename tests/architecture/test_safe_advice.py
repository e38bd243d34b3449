"""A message that advises a command which can lose data says so.

The message is the statement that contains the command, or the `Action` or `Remedy`. An action's
`confirm` does not count, because only the dashboard shows it.
"""

import ast
import re
from collections.abc import Iterator, Mapping

import pytest

from shoal.common.host.own_files import ROOT

_ARGUMENTS = r"[^`.;\n]*"
DESTRUCTIVE = re.compile(
    "|".join(
        (
            r"swarm leave (--force|-f)\b",
            r"swarm init --force-new-cluster",
            r"shoal cluster recover",
            rf"shoal (volume |app |backup )?restore\b{_ARGUMENTS} --force",
            r"shoal volume promote",
            r"(shoal|docker) (node|volume|secret|config|container|image|stack) rm\b",
            r"shoal (app )?rm\b",
            r"shoal ingress certificates rm\b",
            rf"shoal node add{_ARGUMENTS} --replace",
            r"docker rmi?\b",
            r"docker \w+ prune",
            rf"\bdown{_ARGUMENTS} (-v|--volumes)\b",
            r"(apt|apt-get) purge|--purge|shoal uninstall",
            r"(use|with) (--back )?--discard",
            r"(`|sudo |^Action: .*)\b(rm -|mkfs|wipefs)",
        )
    )
)
LOSS = re.compile(
    r"\b(los(e|es|ing)|delet(e|es|ing)|erases|discards)\b"
    r"|\b(changes?|changed|writes|data)\b[^.]* (is|are) (then )?lost"
    r"|with (its|all) data|replaces the data|removes (the|this) node's tasks",
    re.IGNORECASE,
)
NOT_ADVICE = {
    "shoal/cli/__main__.py": "short for `shoal app rm`",
    "shoal/cli/help/examples.py": "shoal deploy --dry-run",
    "manager/__main__.py": "a restore was interrupted: repeat",
}
"""By file and a part of their text: the help's lists, and a command that the user has begun."""
_WORDS = (
    r"\brmi?\b|prune|--(force|replace|discard|volumes)|recover|promote|purge|uninstall|mkfs"
)
_BARE_COMMAND = re.compile(r"[`; ]*(shoal|docker) ")

Commands = Mapping[str, str]
"""Variables and functions that stand for a bare command or a loss. Their uses are checked."""


def _text(node: ast.AST, commands: Commands) -> str:
    """Return the strings in an expression or in the head of a statement."""
    match node:
        case ast.Constant(str(text)):
            return text
        case ast.Name(name, ast.Load()):
            return commands.get(name, "")
        case ast.JoinedStr(values):
            return "".join(_text(value, commands) or "X" for value in values)
        case ast.keyword("confirm"):
            return ""
    parts = (child for child in ast.iter_child_nodes(node) if not isinstance(child, ast.stmt))
    return " ".join(filter(None, (_text(part, commands) for part in parts)))


def _definition(node: ast.AST, commands: Commands) -> Commands:
    match node:
        case ast.Assign([ast.Name(name)], value) | ast.FunctionDef(
            name, _, [ast.Return(value)]
        ):
            text = _text(value, commands) if value else ""
            is_loss = name.isupper() and LOSS.search(text)
            return {name: text} if _BARE_COMMAND.match(text) or is_loss else {}
    return {}


def _defined_in(module: ast.Module) -> Commands:
    return {name: text for node in module.body for name, text in _definition(node, {}).items()}


def _messages(scope: ast.AST, commands: dict[str, str]) -> Iterator[tuple[int, str]]:
    """Yield the line and text of each statement, and of each action in it."""
    for node in ast.iter_child_nodes(scope):
        if defined := _definition(node, commands):
            commands.update(defined)
            continue
        match node:
            case ast.Expr(ast.Constant()):
                continue  # a docstring
            case ast.Call(ast.Name("Action" | "Remedy")):
                yield node.lineno, f"Action: {_text(node, commands)}"
            case ast.stmt():
                yield node.lineno, _text(node, commands)
        is_function = isinstance(node, ast.FunctionDef | ast.AsyncFunctionDef)
        yield from _messages(node, dict(commands) if is_function else commands)


def silent_losses(module: ast.Module, shared: Commands) -> list[tuple[int, str]]:
    found = _messages(module, {**shared, **_defined_in(module)})
    return [
        (n, text) for n, text in found if DESTRUCTIVE.search(text) and not LOSS.search(text)
    ]


def test_advice_that_can_lose_data_states_the_loss() -> None:
    files = (
        file for top in ("agent", "manager", "shoal") for file in (ROOT / top).rglob("*.py")
    )
    sources = {str(file.relative_to(ROOT)): file.read_text() for file in sorted(files)}
    modules = {
        file: ast.parse(text) for file, text in sources.items() if re.search(_WORDS, text)
    }
    shared = {
        name: text
        for module in modules.values()
        for name, text in _defined_in(module).items()
        if (DESTRUCTIVE.search(text) or LOSS.search(text)) and not name.startswith("_")
    }
    silent, listings = [], set()
    for file, source in sources.items():
        if file not in modules and not any(name in source for name in shared):
            continue
        for line, text in silent_losses(modules.get(file) or ast.parse(source), shared):
            if file in NOT_ADVICE and NOT_ADVICE[file] in text:
                listings.add(file)
            else:
                silent.append(f"{file}:{line}: {text[:400]}")
    assert not silent, "say what is lost, or advise a harmless step:\n" + "\n".join(silent)
    assert listings == NOT_ADVICE.keys()


@pytest.mark.parametrize(
    ("source", "is_safe"),
    [
        ('problem("expired", "`docker swarm leave --force`, then join again")', False),
        ('RUN = "shoal cluster recover"\nraise E(f"If they are lost, run {RUN}")', False),
        ('run(join(("shoal", "volume", "rm", name)))', False),
        ('x = Action(label="Clean", command="docker image prune", confirm="deletes")', False),
        ('x = ("This deletes a", Action(label="Clean", command="docker rmi a"))', False),
        ('x = Action(label="Delete the data", command=f"shoal volume rm {name}")', True),
        ('say("run `shoal restore --force F`; changes since the backup are lost")', True),
        ('say("run `docker service update --force web`")', True),
    ],
)
def test_check_tells_silent_advice_from_safe_advice(source: str, is_safe: bool) -> None:
    assert (not silent_losses(ast.parse(source), {})) is is_safe
