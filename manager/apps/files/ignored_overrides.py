"""Finds an app's first use of a Compose override file that Git ignores. Pure.

Such a file usually has a developer's settings. It is not skipped, because some projects keep
their production settings there.
"""

from collections.abc import Iterator, Sequence
from shlex import quote

from shoal.model.apps.files.compose_files import WrittenProject
from shoal.model.apps.risks import RiskKind, RiskyChange


def override_risks(
    ignored: Sequence[str], old: WrittenProject | None, *, is_new_app: bool
) -> Iterator[RiskyChange]:
    """Yield a risk for each of the `ignored` files that the app's last deploy did not use."""
    if old is None and not is_new_app:  # its files were not stored, so it may have used them
        return
    for name in ignored:
        if old is None or name not in old.merged:
            message = (
                f"this is the app's first deploy with {name}, which Git ignores. Settings for"
                " development in that file can open ports or turn off passwords. To leave it"
                f" out, name the other Compose files with -f. To use it, add -f {quote(name)}"
                " after them"
            )
            yield RiskyChange(kind=RiskKind.IGNORED_OVERRIDE, service="", message=message)
