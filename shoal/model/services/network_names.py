"""Who owns the DNS names on a network that several apps may use. Pure."""

from collections.abc import Mapping

from msgspec import Struct

from shoal.model.objects import KeyedObject


class NameOwner(Struct, frozen=True, kw_only=True, omit_defaults=True, gc=False):
    """The app that had a name first, or `/NAME` for a service that belongs to no app.

    Attributes:
        is_guess: several had the name before it was recorded, and no node said who answered.
        waiting: the owner has given the name up. These apps have it too, each with the `uid` of
            its rollout at that time. Their next deploy takes the name.
    """

    app: str
    is_guess: bool = False
    waiting: Mapping[str, str] = {}


class NetworkNames(KeyedObject, frozen=True, kw_only=True, gc=False):
    """The owner of each name, in lower case, keyed by the network's ID.

    A network that an app has created gets the record when another one joins it.
    """

    table = "network-names"

    owners: Mapping[str, NameOwner] = {}
