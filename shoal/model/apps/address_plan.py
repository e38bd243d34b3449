"""The IP address plan of an app on networks with a user-defined subnet. Pure."""

from collections.abc import Mapping

from msgspec import field

from shoal.model.objects import KeyedObject


class AddressPlan(KeyedObject, frozen=True, kw_only=True, gc=False):
    """An app's address plan, keyed by app name. A deploy writes it before the first service.

    Attributes:
        reserved: the static IP addresses of the project's services by network id, including
            services that do not exist yet.
        without_virtual_ips: ids of the networks that are too small for the app's virtual IPs.
    """

    table = "address-plan"

    reserved: Mapping[str, tuple[str, ...]] = field(default_factory=dict)
    without_virtual_ips: tuple[str, ...] = ()
