"""Commands that delete data say so, ask on a terminal, and do not ask in a script."""

import argparse
import os
import re
from collections.abc import Iterator
from contextlib import ExitStack
from types import SimpleNamespace

import pytest

from shoal.cli.__main__ import VERBS, build_parser
from shoal.cli.settings import secret
from shoal.cli.volumes import cluster_volumes
from shoal.cli.volumes.host_volume import HostVolume
from shoal.model.api.volume_transfer import VolumeUse
from shoal.model.errors import FailedPrecondition

DELETE_DATA = {
    *("rm", "app rm", "secret rm", "restore", "backup schedule", "app restore"),
    *("volume rm", "volume restore", "volume move"),
}
NOT_ASKED = {
    "dns rm": "records that `dns add` writes again",
    "sandbox down": "a sandbox is made to be thrown away, often by a script's exit trap",
}


def commands(parser: argparse.ArgumentParser) -> Iterator[tuple[str, str, bool]]:
    """Yield each command with its help, and whether it has --yes."""
    for group in (a for a in parser._actions if isinstance(a, argparse._SubParsersAction)):
        for listed in group._choices_actions:
            command = group.choices[listed.dest]
            if below := list(commands(command)):
                yield from below
            else:
                has_yes = "--yes" in command._option_string_actions
                yield command.prog.removeprefix("shoal "), command.format_help(), has_yes


def test_commands_that_delete_say_so_in_their_help_and_have_yes() -> None:
    found = commands(build_parser({verb.name for verb in VERBS}))
    deleting = {name: has_yes for name, text, has_yes in found if re.search("(?i)delet", text)}
    assert deleting.keys() >= DELETE_DATA
    assert {name for name, has_yes in deleting.items() if not has_yes} == NOT_ASKED.keys()


class Cluster:
    """Has a volume with files, a secret and a schedule, and counts the deletions."""

    def __init__(self, patch: pytest.MonkeyPatch) -> None:
        self.deletions = 0
        stored = SimpleNamespace(secrets=[SimpleNamespace(name="key")])
        patch.setattr(cluster_volumes, "is_manager", returning(False))
        patch.setattr(cluster_volumes, "_copies", returning([self.volume]))
        patch.setattr(secret, "settings_owner", returning("shop"))
        patch.setattr(secret, "list_settings", returning(stored))
        patch.setattr(secret, "send_change", self.send)

    @property
    def volume(self) -> HostVolume:
        return HostVolume(self, "data", "n1", "w1")

    async def get(self, path: str, kind: type, **_: object) -> object:
        assert kind is VolumeUse
        return SimpleNamespace(users=(), has_files=True)

    async def send(self, *_: object, **__: object) -> None:
        self.deletions += 1


def returning(value: object):
    async def call(*_: object, **__: object) -> object:
        return value

    return call


async def overwrite(cluster: Cluster, arguments: argparse.Namespace) -> None:
    await cluster.volume.check_writable(force=arguments.force, is_confirmed=arguments.yes)
    await cluster.send()


@pytest.mark.parametrize(
    ("words", "action"),
    [
        ("volume rm shop/data", cluster_volumes._remove),
        ("volume restore data file --force", overwrite),
        ("volume move data --to w1 --force", overwrite),
        ("secret rm key", secret._delete),
    ],
)
@pytest.mark.parametrize("answer", ["y", "", "--yes", "script"])
async def test_deletion_needs_a_yes_only_on_a_terminal(
    monkeypatch: pytest.MonkeyPatch, capsys, words: str, action, answer: str
) -> None:
    cluster, flags = Cluster(monkeypatch), ["--yes"] * (answer == "--yes")
    arguments = build_parser({words.split()[0]}).parse_args([*words.split(), *flags])
    with ExitStack() as stack:
        if answer != "script":
            keyboard, terminal = os.openpty()
            stack.callback(os.close, keyboard)
            monkeypatch.setattr("sys.stdin", stack.enter_context(os.fdopen(terminal)))
            os.write(keyboard, f"{answer}\n".encode())
        if not answer:
            stack.enter_context(pytest.raises(FailedPrecondition, match="cancelled"))
        await action(cluster, arguments)
    assert cluster.deletions == bool(answer)
    assert ("This deletes for good" in capsys.readouterr().err) is (answer in ("y", ""))
