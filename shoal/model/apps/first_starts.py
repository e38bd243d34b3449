"""The services of an app whose next start may import or migrate data."""

from collections.abc import Mapping

from msgspec import Struct

from shoal.model.ids import NodeID
from shoal.model.objects import KeyedObject


class FirstStart(Struct, frozen=True, kw_only=True, omit_defaults=True, gc=False):
    """What is new for a service whose tasks have not been ready since.

    Attributes:
        has_new_data: the service is new, has a new volume, or its data was restored or removed.
        images: the digests, or else the names, of images that no deploy has built. There are
            two while a rollout has yet to replace one that was not ready either.
        nodes: if any, it holds only on these. They were absent when the others got ready.
    """

    has_new_data: bool = False
    images: tuple[str, ...] = ()
    nodes: tuple[NodeID, ...] = ()


class FirstStarts(KeyedObject, frozen=True, kw_only=True, gc=False):
    """Keyed by the app; `services` by their full names. It exists only while it has some.

    It also has services without data, because only a node knows the volumes of an image.
    """

    table = "first-starts"

    services: Mapping[str, FirstStart] = {}
