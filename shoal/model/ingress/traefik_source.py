"""Where an ingress node gets Traefik, and how its agent recognises Traefik's task. Pure."""

from shoal.model.errors import InvalidArgument
from shoal.model.formats.image_reference import parse_reference
from shoal.model.spec.task import ContainerSpec

AUTO, IMAGE, HOST, PYPI = "auto", "image", "host", "pypi"
OFFICIAL_IMAGE = (
    "traefik:v3.7.20@sha256:8301d6f60957a422f98918aacf2b01482abde3e74ead3719aabdb7c64045fe28"
)
"""The digest is that of the index of all architectures. `scripts/pins` rewrites the value."""
OLDEST_VERSION = (3, 7)
"""Earlier versions lack some of `traefik_options`, and would reject a file that uses one."""

PROXY_SERVICE = "shoal-ingress"
SOURCE_LABEL = "shoal.ingress.traefik"
"""Container label that marks Traefik's tasks, and says where the program comes from."""
# COMPAT(stored 0.7): Traefik's stored service has a constraint on this label.
CAPABLE_LABEL = "shoal.ingress.capable"
"""An engine label that every agent reports."""


def is_proxy(service: str, container: ContainerSpec | None) -> bool:
    """Whether this is the ingress service, not a user's service of the same name."""
    return (
        service == PROXY_SERVICE and container is not None and SOURCE_LABEL in container.labels
    )


def may_pull(source: str) -> bool:
    """Whether nodes may pull an image for a `--traefik` value."""
    return source == AUTO or source.partition(":")[0] == IMAGE


def traefik_image(source: str) -> str:
    """Return the image for a `--traefik` value; InvalidArgument if it is invalid."""
    if source in (AUTO, IMAGE, HOST, PYPI) or source.startswith("/"):
        return OFFICIAL_IMAGE
    kind, _, name = source.partition(":")
    if kind != IMAGE:
        raise InvalidArgument(
            f"--traefik {source!r}: give {AUTO}, {IMAGE}, {IMAGE}:NAME, {HOST}, {PYPI} or the"
            " absolute path of the program on the hosts"
        )
    parse_reference(name)
    return name
