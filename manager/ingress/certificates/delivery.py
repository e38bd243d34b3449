"""Builds the certificate data for ingress nodes from certificates, orders and domains."""

from manager.ingress.certificates.inventory import Inventory
from manager.state.view import View
from manager.store.encryption import Sealer
from shoal.model.ingress.certificates import CertificateDelivery, KeyPair, Source


def certificate_delivery(view: View, sealer: Sealer) -> CertificateDelivery:
    """Return the certificates in use with their keys, and the open HTTP-01 challenges.

    Custom certificates are always included, for rules such as `HostRegexp` that have no domain.
    """
    inventory = Inventory(view)
    in_use = inventory.in_use()
    return CertificateDelivery(
        certificates=tuple(
            KeyPair(
                chain=certificate.chain,
                key=sealer.open(certificate.sealed_key, certificate.id).decode(),
            )
            for certificate in inventory.certificates
            if certificate.id in in_use
            or (certificate.source is Source.OWN and not certificate.expired)
        ),
        challenges={
            token: response
            for order in inventory.orders.values()
            for token, response in order.challenges.items()
        },
    )
