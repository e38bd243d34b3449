"""Stored ingress records, other than certificates and Traefik's service."""

from collections.abc import Mapping

from shoal.model.ingress.api import IngressSpec
from shoal.model.objects import KeyedObject

SETTINGS = "settings"
"""The store key of the singleton `IngressSettings`."""


class IngressSettings(KeyedObject, frozen=True, kw_only=True, gc=False):
    """The last settings of `shoal ingress on`; kept while the ingress is off."""

    table = "ingress"
    spec: IngressSpec = IngressSpec()


class ExposedPorts(KeyedObject, frozen=True, kw_only=True, gc=False):
    """The TCP ports that the images of a service expose; named by the service's id.

    Stored only for services with a route that has no port. Images are ordered oldest first.
    """

    table = "exposed-ports"
    by_image: Mapping[str, tuple[int, ...]] = {}
