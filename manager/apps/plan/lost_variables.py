"""Stops the first deploy from git where a checkout lacks the `.env` of a laptop. Pure."""

import posixpath
import re
from collections.abc import Iterator, Sequence

from manager.apps.plan.planner import ServiceStep
from manager.apps.specs.spec_entries import environment_of
from shoal.model.apps.compose_files import WrittenProject
from shoal.model.apps.risks import RiskKind, RiskyChange
from shoal.model.formats.wording import first_names

_NAMED = 10


def lost_variables(
    old: WrittenProject | None, new: WrittenProject | None, steps: Sequence[ServiceStep]
) -> Iterator[RiskyChange]:
    """Name the values that only the last deploy's folder had, and that the files still use."""
    if old is None or new is None or old.directory == new.directory:
        return
    words = {word for text in new.texts.values() for word in re.findall(r"[\w.-]+", text)}
    words |= {part for word in words for part in re.split(r"[.-]", word)}
    lost = {name for name, value in old.variables.items() if value and name in words}
    lost -= new.variables.keys()
    dropped = {
        name
        for step in steps
        if step.before is not None
        for name in environment_of(step.before.spec).keys() - environment_of(step.spec).keys()
    }
    for file in old.env_files.keys() - new.env_files.keys():
        if posixpath.basename(file) in words:
            lost |= old.env_files[file].keys() & dropped
    if lost:
        yield RiskyChange(
            kind=RiskKind.UNTRACKED_FILES,
            service="",
            message=(
                f"the repository lacks the value of {first_names(sorted(lost), _NAMED)}, which"
                f" the last deploy took from the shell or an env file in {old.directory}. To"
                " keep a value, store it with `shoal env set`"
            ),
        )
