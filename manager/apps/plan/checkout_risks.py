"""Stops the first deploy from git where a checkout lacks what a laptop had. Pure."""

import posixpath
import re
from collections.abc import Collection, Iterator, Sequence

from manager.apps.plan.steps import ServiceStep
from manager.apps.services.spec_entries import environment_of
from shoal.model.apps.files.compose_files import WrittenProject
from shoal.model.apps.risks import RiskKind, RiskyChange
from shoal.model.apps.settings import configures_compose
from shoal.model.formats.wording import first_names

_NAMED = 10


def checkout_risks(
    app: str,
    old: WrittenProject | None,
    new: WrittenProject | None,
    stored: Collection[str],
    steps: Sequence[ServiceStep],
) -> Iterator[RiskyChange]:
    """Compare with the last deploy, if that came from another folder. `stored` are names."""
    if old is None or new is None or old.directory == new.directory:
        return
    words = {word for text in new.texts.values() for word in re.findall(r"[\w.-]+", text)}
    words |= {part for word in words for part in re.split(r"[.-]", word)}
    names = {
        name
        for name, value in old.variables.items()
        if value and name in words and new.variables.get(name) != value
        if not (name in stored or configures_compose(name))
    }
    if names:
        yield _risk(
            f"the repository lacks the value of {_listed(names)} that the last deploy took from"
            f" the shell or .env in {old.directory}. To keep it, store it with"
            f" `shoal env set --app {app}`"
        )
    changed = _changed_in_environments(steps)
    for file, values in sorted(old.env_files.items()):
        now = new.env_files.get(file, {})
        names = {name for name in changed & values.keys() if now.get(name) != values[name]}
        if names and posixpath.basename(file) in words:
            yield _risk(
                f"the repository lacks the value of {_listed(names)} that the last deploy took"
                f" from {file} in {old.directory}. To keep it, run `shoal env import {file}"
                f" --service SERVICE --app {app}` there"
            )
    if files := set(old.merged) - set(new.merged):
        yield _risk(
            f"the last deploy from {old.directory} used {_listed(files)}, and this one does"
            " not. To keep using a file, commit it, and name all with `shoal git add -f`"
        )


def _changed_in_environments(steps: Sequence[ServiceStep]) -> set[str]:
    return {
        name
        for step in steps
        if step.before is not None
        for name, _ in environment_of(step.before.spec).items()
        - environment_of(step.spec).items()
    }


def _listed(names: Collection[str]) -> str:
    return first_names(sorted(names), _NAMED)


def _risk(message: str) -> RiskyChange:
    return RiskyChange(kind=RiskKind.UNTRACKED_FILES, service="", message=message)
