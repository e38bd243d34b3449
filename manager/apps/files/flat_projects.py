"""Projects that have `.env` and `env_file` only interpolated. Pure.

A stored variable cannot reach the entries that those files build from it.

COMPAT(peer 0.2): A client before 0.3 sends such projects.
COMPAT(stored 0.2): Such a project stays stored until the next deploy.
"""

from collections.abc import Iterable, Iterator, Mapping

from manager.apps.files.uses import Uses
from manager.apps.history.service_source import ServiceSource
from shoal.model.apps.files.compose_files import WrittenProject
from shoal.model.apps.settings import MIN_MASKED_LENGTH, ProjectVariables
from shoal.model.compose.interpolation import Interpolator, referenced_names
from shoal.model.compose.key_paths import errors_at
from shoal.model.errors import FailedPrecondition


def stale_entries(source: ServiceSource, uses: Uses, name: str, value: str) -> list[str] | None:
    """Return a service's entries of `.env` and `env_file` that contain a variable's old value.

    None if no entry can be built from it; empty if the old value is unknown or too short.
    """
    # COMPAT(stored 0.3): A project that 0.3 has stored looks flat too, if it has no built entry
    # and no stored value.
    if (
        written := source.project.written
    ) is None or source.project.variables != ProjectVariables():
        return None
    files = written.env_files.values()
    entries = {
        key: text
        for key, text in written.variables.items()
        if key in uses.names and not source.is_stored(key)
    } | {
        key: text
        for file in files
        for key, text in file.items()
        if uses.environment.get(key) == frozenset() and key not in source.applied.named_values
    }
    entries.pop(name, None)
    old = next((own[name] for own in (written.variables, *files) if name in own), "")
    found = sorted(key for key, text in entries.items() if old in text)
    if old == value or not found:
        return None
    return found if len(old) >= MIN_MASKED_LENGTH else []


def check_keeps_stored_values(
    written: WrittenProject, running: Iterable[ServiceSource], values: Mapping[str, str]
) -> None:
    """Refuse a flat project that takes a stored value out of an entry that is built from it."""
    for source in running:
        for key, template, text in _built_entries(source.project.variables, written, values):
            with errors_at(key):
                wanted = Interpolator(strict=False).text(
                    template, {**written.variables, **values}
                )
            for name in sorted(referenced_names(template) & values.keys()):
                if values[name] in wanted and values[name] not in text:
                    raise FailedPrecondition(
                        f"{key} is built from {name}, and a `shoal` command before 0.3 does not"
                        " use the value of `shoal env set` there: upgrade the command, or give"
                        f" {name} the stored value in the shell or in .env"
                    )


def _built_entries(
    known: ProjectVariables, written: WrittenProject, values: Mapping[str, str]
) -> Iterator[tuple[str, str, str]]:
    """Yield each known entry's name, its uninterpolated text, and its text in `written`."""
    for key, derived in known.derived.items():
        if key in written.variables and key not in values:
            yield key, derived, written.variables[key]
    for file, templates in known.env_files.items():
        for key, template in templates.items():
            if (text := written.env_files.get(file, {}).get(key)) is not None:
                yield key, template or f"${key}", text
