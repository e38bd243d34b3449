"""What a client builds with in place of failed values. Reads files, so use a thread."""

from collections.abc import Container, Iterator

from manager.apps.desired_state.app_state import read_state
from manager.apps.desired_state.failed_values import judged_history
from manager.apps.history.settings import VARIABLE
from manager.state.view import View
from manager.store.encryption import Sealer
from shoal.model.api.apps.settings import Setting


def running_values(
    view: View, sealer: Sealer, app: str, failed: Container[str]
) -> Iterator[Setting]:
    """Yield the running value of each failed variable in a build, a mount or a path.

    Rendering keeps the running values everywhere else, but these need the project's folder.
    """
    state = read_state(view, sealer, judged_history(view, sealer, app))
    uses = (state.finder.of(one.source, one.service.spec) for one in state.release.values())
    names = {name for use in uses for name in use.at_deploy}
    for key, kept in state.settings.without_failed().kept().items():
        if key.kind == VARIABLE and key.name in failed and key.name in names:
            yield Setting(
                name=key.name,
                value=kept.entry.current,
                updated_at=kept.entry.updated_at,
                updated_by=kept.entry.updated_by,
                by_admin=kept.has_author and kept.entry.by_admin,
            )
