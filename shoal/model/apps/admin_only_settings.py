"""The record of an app's settings that only admins may read."""

from shoal.model.objects import KeyedObject


class WithheldSettings(KeyedObject, frozen=True, kw_only=True, gc=False):
    """Keyed by the app. It outlives the privileged services that have caused it.

    Attributes:
        variables: the names of stored variables.
        secrets: the names of Swarm secrets.
    """

    table = "app-withheld"

    variables: tuple[str, ...] = ()
    secrets: tuple[str, ...] = ()
