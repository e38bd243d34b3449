"""The floating IP: one IP address on a LAN, which keepalived moves between the nodes. Pure."""

from shoal.model.objects import KeyedObject


class FloatingIP(KeyedObject, frozen=True, kw_only=True, gc=False):
    """The address of `shoal ingress on --floating-ip`; kept while the ingress is off.

    A singleton, under the key `shoal.model.ingress.settings.SETTINGS`.
    """

    table = "floating-ip"

    address: str
