"""The cluster's own CA for the ingress.

It is separate from the nodes' CA: deployers choose the names that it signs, and must not get a
certificate that nodes trust. Browsers also keep trusting it when the nodes' CA is rotated.
"""

from datetime import datetime

from manager.ca.authority import IngressAuthority
from manager.ingress.certificates.inventory import CA_NAME
from manager.ingress.certificates.pem_bundle import Bundle
from manager.store.encryption import Sealer
from shoal.common.pki.certificates import load_chain, new_key_pem
from shoal.model.formats.addresses import is_ip_address
from shoal.model.ingress.certificates import Certificate, IngressCA, Source


def new_ca(sealer: Sealer, now: datetime) -> IngressCA:
    """Create the CA. Its name has a timestamp to tell clusters apart in trust stores."""
    authority = IngressAuthority.create(now, f" {now:%Y-%m-%d %H:%M:%S}")
    identity = IngressCA.id_for(CA_NAME)
    return IngressCA(
        id=identity,
        created_at=now,
        updated_at=now,
        certificate=authority.roots_pem.decode(),
        sealed_key=sealer.seal(authority.key_pem, identity),
    )


def sign(ca: IngressCA, name: str, sealer: Sealer, now: datetime) -> Certificate:
    """Issue a certificate for `name`, with a new key, signed by the cluster's CA."""
    authority = IngressAuthority(ca.certificate.encode(), sealer.open(ca.sealed_key, ca.id))
    key_pem = new_key_pem()
    hosts, addresses = ([], [name]) if is_ip_address(name) else ([name], [])
    chain = load_chain(authority.sign(key_pem, hosts, addresses, now))
    bundle = Bundle(chain=chain, names=(name,), key_pem=key_pem)
    return bundle.sealed(Source.CLUSTER, sealer, now)
