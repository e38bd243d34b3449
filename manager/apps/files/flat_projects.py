"""Projects that have `.env` and `env_file` only interpolated. Pure.

A stored variable cannot reach the entries that those files build from it.

COMPAT(stored 0.2): A client before 0.3 sent such projects. They stay until the next deploy.
"""

from manager.apps.files.uses import Uses
from manager.apps.history.service_source import ServiceSource
from shoal.model.apps.settings import MIN_MASKED_LENGTH, ProjectVariables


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
