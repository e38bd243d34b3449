"""Lists what a user may have meant by an app without services. Pure."""

from manager.apps.history.settings import read_settings
from manager.apps.history.source_history import app_files
from manager.state.view import View, is_review_app
from manager.store.encryption import Sealer
from shoal.common.engine_http.callers import caller_sees
from shoal.model.api.apps.other_folders import OtherFolder, digest_of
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


def other_folders(view: View, sealer: Sealer, app: str, files: str = "") -> list[OtherFolder]:
    """Return the folders of the apps that the caller sees; none if `app` is deployed.

    `files` is only compared. A stored digest is not sent, since it would let the caller guess
    the passwords among a volume's options.
    """
    if view.services_of_app(app):
        return []

    def has_same_files(other: str) -> bool:
        stored = app_files(view, sealer, other) if files else None
        return stored is not None and digest_of(stored) == files

    return [
        OtherFolder(app=other, origin=record.origin, has_same_files=has_same_files(other))
        for record in sorted(view.all_keyed(AppOrigin), key=lambda record: record.created_at)
        if caller_sees(other := record.id.partition("/")[2])
        if view.services_of_app(other) and not is_review_app(view, other)
    ]
