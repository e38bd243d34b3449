"""What managers store about the binds of an app's folder. Pure."""

from collections.abc import Mapping

import msgspec

from shoal.model.objects import KeyedObject


class BindVolume(msgspec.Struct, frozen=True, kw_only=True, gc=False):
    """The volume that stands for a path. For a file, it holds that file under its base name."""

    name: str
    is_file: bool = False


class AppBinds(KeyedObject, frozen=True, kw_only=True, gc=False):
    """Its name is the app's. Like the volumes, it outlives the app.

    Attributes:
        volumes: by path in the project.
        admin_images: the images of files that admins have uploaded. The content digest in an
            image's name is only the uploader's claim, so privileged services reuse no other.
    """

    table = "app-binds"

    volumes: Mapping[str, BindVolume] = msgspec.field(default_factory=dict)
    admin_images: tuple[str, ...] = ()
