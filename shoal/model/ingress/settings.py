"""Stored ingress records, other than certificates and Traefik's service."""

from collections.abc import Mapping

from shoal.model.ingress.api import IngressSpec
from shoal.model.objects import KeyedObject

SETTINGS = "settings"
"""The name of the only `IngressSettings`."""


class IngressSettings(KeyedObject, frozen=True, kw_only=True, gc=False):
    """The last settings of `shoal ingress on`; kept while the ingress is off."""

    table = "ingress"
    spec: IngressSpec = IngressSpec()


class ExposedPorts(KeyedObject, frozen=True, kw_only=True, gc=False):
    """The TCP ports that the images of a service expose; named by the service's id.

    Only for services whose routes name no port. The newest image is the last.
    """

    table = "exposed-ports"
    by_image: Mapping[str, tuple[int, ...]] = {}
