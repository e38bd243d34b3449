"""What ingress hosts get. It changes only with certificates, orders and the routes' names."""

from manager.ingress.certificates.inventory import Inventory
from manager.store.encryption import Sealer
from manager.view import View
from shoal.model.ingress.certificates import CertificateDelivery, KeyPair, Source


def certificate_delivery(view: View, sealer: Sealer) -> CertificateDelivery:
    """Return the certificates in use with their keys, and the open HTTP-01 challenges.

    Users' own certificates are always there, for rules like `HostRegexp` that have no name.
    """
    inventory = Inventory(view)
    in_use = inventory.in_use()
    return CertificateDelivery(
        certificates=tuple(
            KeyPair(chain=one.chain, key=sealer.open(one.sealed_key, one.id).decode())
            for one in inventory.certificates
            if one.id in in_use or (one.source is Source.OWN and not one.expired)
        ),
        challenges={
            token: response
            for order in inventory.orders.values()
            for token, response in order.challenges.items()
        },
    )
