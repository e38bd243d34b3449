"""Finds the values that a deploy cuts at a `$`, or that a deploy from git leaves empty.

It reads the Compose files, so use a thread.
"""

from collections.abc import Collection, Iterator, Mapping, Sequence
from typing import NamedTuple

from manager.apps.desired_state.app_state import AppState
from manager.apps.files.stored_project import SettingsReader
from manager.apps.files.uses import Uses
from manager.apps.history.service_source import ServiceSource
from manager.apps.intents.kinds import Deploy
from manager.apps.plan.steps import Action, ServiceStep
from manager.apps.plan.values.lost import value_of
from manager.apps.render.target import Target
from manager.apps.services.spec_entries import environment_of, secret_ids
from shoal.model.apps.risks import RiskKind, RiskyChange, service_risk
from shoal.model.compose.cut_values import cut_from_compose_file, cut_from_entry
from shoal.model.compose.interpolation import Interpolator
from shoal.model.errors import InvalidArgument
from shoal.model.formats.wording import first_names

_NAMED = 10


class _Gaps(NamedTuple):
    """What a project's values lack.

    Attributes:
        unset: the variables with neither a value nor a default.
        cut: those that are probably text after a `$`, and the variables that lose such text in
            the `.env` of an included project.
    """

    unset: frozenset[str] = frozenset()
    cut: frozenset[str] = frozenset()


class _Finder:
    """Reads a project once for each set of values."""

    def __init__(self) -> None:
        self._known: list[tuple[object, _Gaps]] = []

    def of(self, source: ServiceSource) -> _Gaps:
        key = (source.project, source.applied.values)
        for known, gaps in self._known:
            if known == key:
                return gaps
        self._known.append((key, _read(source)))
        return self._known[-1][1]


def unset_value_risks(
    state: AppState, target: Target, deploy: Deploy, steps: Sequence[ServiceStep]
) -> Iterator[RiskyChange]:
    """Yield the risks of the gaps that the running services do not have.

    An unset variable alone is only a warning for a person, as in Compose.
    """
    history, finder = state.history, _Finder()
    running = [state.sources.of(history.accepted(name)) for name in history.live]
    for step in steps:
        if step.action in (Action.KEEP, Action.REMOVE):
            continue
        source = target.sources.get(step.spec.name, ServiceSource())
        gaps = finder.of(source)
        empty = _empty_variables(source, gaps) if deploy.is_from_git else set()
        if not (gaps.cut or empty or deploy.cut_variables):
            continue
        uses = state.finder.of(source, step.spec)
        entries = _changed_entries(step, source, uses)
        elsewhere = uses.other | uses.at_deploy
        # A variable that has lost its value has a risk of its own.
        cut = {word for word in gaps.cut if not any(value_of(old, word) for old in running)} | (
            gaps.cut - gaps.unset
        )
        places = sorted(entry for entry, names in entries.items() if names & cut)
        if any(
            all(word not in finder.of(old).cut for old in running) for word in cut & elsewhere
        ):
            places.append("a key outside `environment`")
        secrets = _changed_secrets(target, step, source, uses)
        places += (
            f"secret {key}" for key, names in secrets.items() if names & deploy.cut_variables
        )
        if places:
            yield service_risk(RiskKind.VALUE_LOST, step.spec, _cut_text(places))
        # The variables of builds may have defaults, which the stored files do not show.
        used = (elsewhere.union(*entries.values()) & gaps.unset).union(*secrets.values())
        names = [
            name
            for name in sorted((empty & used) - cut)
            if not any(_is_settled(name, old, finder.of(old), source) for old in running)
        ]
        if names:
            text = _empty_text(target.app.name, names)
            yield service_risk(RiskKind.VALUE_LOST, step.spec, text)


def _read(source: ServiceSource) -> _Gaps:
    written, variables = source.project.written, source.project.variables
    if written is None:
        return _Gaps()
    entries = [
        (file, name, template)
        for file, templates in (("", variables.derived), *variables.env_files.items())
        for name, template in templates.items()
        if template is not None
    ]
    if not entries and not any("$" in text for text in written.texts.values()):
        return _Gaps()
    try:
        reader = SettingsReader(written, variables, source.applied.values)
        reader.document()
    except InvalidArgument:  # a client of another version may have sent the files
        return _Gaps()
    of_dotenv = Interpolator(strict=False)
    for name, template in variables.derived.items():
        if name not in source.applied.values:
            of_dotenv.text(template, reader.variables)
    unset = frozenset(reader.interpolator.unset | of_dotenv.unset)
    cut = set[str]().union(*(cut_from_compose_file(t, unset) for t in written.texts.values()))
    for file, name, template in entries:
        words = cut_from_entry(template, unset)
        cut |= words | ({name} if words and file.endswith("/.env") else set())
    return _Gaps(unset, frozenset(cut))


def _empty_variables(source: ServiceSource, gaps: _Gaps) -> set[str]:
    """The stored files lack the contents of secrets, so the client lists their variables."""
    unstored = source.project.variables.unstored
    return {*gaps.unset, *(name for name, has_value in unstored.items() if not has_value)}


def _changed_entries(
    step: ServiceStep, source: ServiceSource, uses: Uses
) -> Mapping[str, frozenset[str]]:
    """Return the variables of each entry of the environment that gets another value."""
    before = environment_of(step.before.spec) if step.before else {}
    after = environment_of(step.spec)
    return {
        entry: names
        for entry, names in uses.environment.items()
        if before.get(entry) != after.get(entry) and entry not in source.applied.named_values
    }


def _changed_secrets(
    target: Target, step: ServiceStep, source: ServiceSource, uses: Uses
) -> Mapping[str, frozenset[str]]:
    """Return the variables of each secret that gets another content, by its key."""
    before = secret_ids(step.before.spec) if step.before else {}
    after, service = secret_ids(step.spec), target.app.services.get(step.spec.name)
    return {
        file.key: uses.in_secrets.get(file.key, frozenset())
        for file in (service.files if service else ())
        if file.section == "secrets" and file.key not in source.applied.secrets
        if before.get(file.name) != after.get(file.name)
    }


def _is_settled(name: str, old: ServiceSource, gaps: _Gaps, new: ServiceSource) -> bool:
    """Whether a variable is empty already, was unset by a command, or has another risk.

    `checkout_risks` has the values that the last deploy took from another folder.
    """
    value = value_of(old, name)
    if name in _empty_variables(old, gaps) or value == "" or old.is_stored(name):
        return True
    was, now = old.project.written, new.project.written
    return bool(value and was and now and was.directory != now.directory)


def _cut_text(places: Collection[str]) -> str:
    return (
        f"the value of {first_names(list(places), _NAMED)} has a $ that names a variable"
        " without a value, so that part would be left out. To keep the $, put the value in"
        " single quotes in .env or an env_file, or write $$ in a Compose file. Otherwise set"
        " that variable"
    )


def _empty_text(app: str, names: Sequence[str]) -> str:
    return (
        f"nothing sets {first_names(names, _NAMED)}, so the service would get an empty value."
        f" Store one with `shoal env set {names[0]}=VALUE --app {app}`, or write"
        f" ${{{names[0]}:-}} if it may be empty"
    )
