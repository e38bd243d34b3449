"""What a deploy has decided about an app's addresses on networks with a chosen subnet. Pure."""

from collections.abc import Mapping

from msgspec import field

from shoal.model.objects import KeyedObject


class AddressPlan(KeyedObject, frozen=True, kw_only=True, gc=False):
    """Its name is the app's. It is written before the first service of a deploy.

    Attributes:
        reserved: by network id, the fixed addresses of the project's services, also of those
            that do not exist yet.
        without_virtual_ips: ids of the networks that are too small for the app's virtual IPs.
    """

    table = "address-plan"

    reserved: Mapping[str, tuple[str, ...]] = field(default_factory=dict)
    without_virtual_ips: tuple[str, ...] = ()
