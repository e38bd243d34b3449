"""Lists what a user may have meant by an app without services. Pure."""

from manager.apps.history.settings import read_settings
from manager.state.view import View
from manager.store.encryption import Sealer
from shoal.common.engine_http.callers import caller_sees
from shoal.model.apps.records import AppOrigin
from shoal.model.apps.settings import AppSettings
from shoal.model.git.reviews import SCOPE_SUFFIX


def apps_with_only_settings(view: View, sealer: Sealer) -> list[str]:
    """Return the apps that have stored variables or secrets, and no services."""
    found = []
    for app in sorted(record.id.partition("/")[2] for record in view.all_keyed(AppSettings)):
        if not (app.endswith(SCOPE_SUFFIX) or view.services_of_app(app)):
            settings = read_settings(view, sealer, app)
            found += [app] if settings.values or settings.secret_names else []
    return found


def other_folders(view: View, app: str) -> list[str]:
    """Return the folders of the apps that the caller sees; none if `app` is deployed."""
    if view.services_of_app(app):
        return []
    records = view.all_keyed(AppOrigin)
    return sorted({r.origin.directory for r in records if caller_sees(r.id.partition("/")[2])})
