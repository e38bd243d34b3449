"""Names the images, logs, tokens, grants and backups that outlive an app. Pure."""

from collections.abc import Iterable, Iterator
from shlex import quote

from manager.apps.desired_state.followed_tags import Fixed, followed_tags
from manager.apps.history.history_store import read_history
from manager.state.source_grants import grants_of
from manager.state.view import View
from manager.store.encryption import Sealer
from shoal.common.engine_http.callers import caller_is_limited
from shoal.model.access.records import AppUser
from shoal.model.api.volume_backups import app_command
from shoal.model.apps.files.project_binds import is_uploaded
from shoal.model.backups.app_definitions import DefinitionBackup
from shoal.model.backups.volume_backups import VolumeBackupRecord
from shoal.model.defaults import image_of
from shoal.model.formats.image_reference import without_digest
from shoal.model.formats.wording import first_names
from shoal.model.git.reviews import review_scope
from shoal.model.git.sources import TOKEN_PREFIX

_NAMED = 10


def kept_others(view: View, sealer: Sealer, app: str) -> Iterator[str]:
    """Yield a phrase for each kind that the app has. Each follows "keep" or "kept"."""
    if images := _own_images(view, sealer, app):
        yield (
            f"{_named('image', images)} on the nodes where someone built or loaded"
            f" {'it' if len(images) == 1 else 'them'}, until an admin runs"
            " `shoal node prune NODE`"
        )
    if view.services_of_app(app):
        yield "the logs of its tasks on their nodes, for up to 7 days"
    if not caller_is_limited():  # only admins may list users and tokens
        yield from _rights(view, app)
    if (record := grants_of(view, app)) is not None and record.grants:
        yield f"the grants of its git source: see `shoal git grants {quote(app)}`"
    records = view.all_keyed(VolumeBackupRecord)
    definition = view.keyed(DefinitionBackup, app)
    if (definition and definition.saved_at) or any(r.app == app and r.last for r in records):
        yield f"its backups: see `{app_command('backups', app)}`"


def _own_images(view: View, sealer: Sealer, app: str) -> set[str]:
    """Return the images that no registry is known to have. Others can be pulled again."""
    tags = followed_tags(view, sealer, app).values()
    built = {choice.tag for choice in tags if choice.fixed in (Fixed.BUILT, Fixed.NEVER_PULLED)}
    specs = (
        s for version in read_history(view, app).versions for s in version.services.values()
    )
    uploaded = {without_digest(image) for image in map(image_of, specs) if is_uploaded(image)}
    return (built | uploaded) - {""}


def _rights(view: View, app: str) -> Iterator[str]:
    holders = [
        user
        for user in view.all_keyed(AppUser)
        if {app, review_scope(app)} & set(user.apps) and not user.name.startswith(TOKEN_PREFIX)
    ]
    if tokens := [user.name for user in holders if user.is_token]:
        yield (
            f"{_named('token', tokens)}, also for a new app of this name, until an admin runs"
            " `shoal token rm NAME`"
        )
    if users := [user.name for user in holders if not user.is_token]:
        yield (
            f"the rights of {_named('user', users)}, also for a new app of this name: an admin"
            " changes them with `shoal access update NAME --app APP`"
        )


def _named(kind: str, names: Iterable[str]) -> str:
    listed = sorted(names)
    return f"{kind}{'s' * (len(listed) > 1)} {first_names(listed, _NAMED)}"
