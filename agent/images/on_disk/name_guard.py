"""Prevents deployers from controlling which image runs with privileges.

The manager must approve before a deployer changes an image name, and before an admin's
privileged container or build uses one.
"""

from collections.abc import Callable
from typing import Protocol

from msgspec.structs import replace

from agent.images.image import Image, Origin
from agent.images.on_disk.catalog import Catalog, ImageRecord
from shoal.common.engine_http.callers import caller_apps, caller_is_limited
from shoal.model.access.image_names import ImageAccess, NameChanges
from shoal.model.apps.files.project_binds import is_upload_name
from shoal.model.errors import Unavailable
from shoal.model.git.grants import scope_in


class ImageAdmission(Protocol):
    """Decides about image names. The methods `admit_...` raise to refuse."""

    async def admit_names(self, changes: NameChanges) -> None: ...

    async def admit_use(self, image: str, use: str) -> None: ...

    async def admit_access(self, access: ImageAccess) -> None: ...

    async def source_login(self, repository: str) -> str: ...


class NameGuard:
    """Authorizes image name changes and uses. Until `connect`, each check refuses."""

    def __init__(self, catalog: Callable[[], Catalog]) -> None:
        self._catalog = catalog
        self._connected: ImageAdmission | None = None

    def connect(self, admission: ImageAdmission) -> None:
        """Ask `admission` from now on. It needs the image store, and so is built later."""
        self._connected = admission

    @property
    def _admission(self) -> ImageAdmission:
        if self._connected is None:
            raise Unavailable("the agent cannot check the rights to images yet: try again")
        return self._connected

    async def checked(self, after: Catalog) -> Catalog:
        """Authorize a deployer's catalog changes, and mark new images as theirs."""
        if not caller_is_limited():
            return after
        before = self._catalog()
        old, new = _meanings(before), _meanings(after)
        if changed := old ^ new:
            given = {tag for tag, _, origin in changed if origin is not Origin.REGISTRY}
            pulled = {tag for tag, _, _ in changed} - given
            made = [
                f"{tag}@{digest}" for tag, digest, at in new - old if at is not Origin.REGISTRY
            ]
            changes = NameChanges(given=(*given,), pulled=(*pulled,), made=(*made,))
            await self._admission.admit_names(changes)
        records = after.records.items()
        return Catalog(
            {key: _marked(before.records.get(key), record) for key, record in records}
        )

    async def check_push(self, name: str, digest: str = "") -> None:
        """Authorize a deployer's push: it can use the host's login and affects other hosts."""
        if caller_is_limited():
            made = (f"{name}@{digest}",) if digest else ()
            await self._admission.admit_names(NameChanges(given=(name,), made=made))

    async def record_upload(self, image: str) -> None:
        """Tell the manager that the caller's apps own these uploaded files."""
        if caller_apps():
            await self._admission.admit_names(NameChanges(made=(image,)))

    async def check_access(self, image: str, login: str) -> None:
        """Authorize the use of an image by a caller who is limited to apps."""
        await self._admission.admit_access(ImageAccess(image=image, login=login))

    async def source_login(self, repository: str) -> str:
        """Return the login that the calling git job's source has, or ""."""
        return await self._admission.source_login(repository)

    async def check_use(self, text: str, use: str) -> None:
        """Keep admins, and git jobs with grants, from a name that a deployer has set here."""
        if caller_is_limited() and not scope_in(caller_apps()):
            return
        record, name = self._catalog().find(text)
        if name is not None and name.tag is not None:
            pinned = replace(name, digest=name.digest or record.manifest)
            await self._admission.admit_use(pinned.full, use)


def is_loaded_by_admin(image: Image) -> bool:
    """Whether an image came from `docker load` or `import`, and from no build or upload."""
    is_built = image.parent or image.built_at or any(step.cache_key for step in image.history)
    is_upload = any(is_upload_name(step.comment or "") for step in image.history)
    return bool(image.repo_tags) and not (is_built or is_upload or image.by_deployer)


def _meanings(catalog: Catalog) -> set[tuple[str, str, Origin | None]]:
    return {
        (tag, record.manifest, record.origins.get(tag))
        for record in catalog.visible()
        for tag in record.tags
    }


def _marked(old: ImageRecord | None, new: ImageRecord) -> ImageRecord:
    is_same_step = (
        old is not None
        and (old.parent, old.built_at) == (new.parent, new.built_at)
        and old.by_deployer <= new.by_deployer  # adding a recovered image again clears it
    )
    return (
        new if is_same_step else replace(new, by_deployer=True, by_app=",".join(caller_apps()))
    )
