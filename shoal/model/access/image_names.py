"""Detects image tag changes that would alter the code a service runs. Pure.

Whoever controls a privileged service's image tag gains its privileges. So a node checks with
its manager before a deployer changes a tag, and before an admin relies on one.
"""

from collections.abc import Iterator

import msgspec
from msgspec.structs import replace

from shoal.model.apps.files.project_binds import is_uploaded
from shoal.model.apps.service_images import image_names
from shoal.model.errors import InvalidArgument
from shoal.model.formats.image_reference import Reference, parse_reference
from shoal.model.spec.service import ServiceSpec


class NameChanges(msgspec.Struct, frozen=True, kw_only=True):
    """Changed image names, each fully qualified and tagged.

    Attributes:
        given: names that are tagged, untagged or pushed with an image built in the cluster.
        pulled: names that only change by a pull from their registry.
        made: the names in `given` that now point to a new image, with its digest if known.
    """

    given: tuple[str, ...] = ()
    pulled: tuple[str, ...] = ()
    made: tuple[str, ...] = ()

    def used_by(self, spec: ServiceSpec) -> Iterator[str]:
        """Yield the changed names that affect a service.

        In `name:tag@digest` the tag counts too, because the next deploy resolves it again.
        """
        for image in images_of(spec):
            name = replace(image, digest=None).tagged()
            if name.full in self.given or (name.full in self.pulled and not image.digest):
                yield name.familiar


def images_of(spec: ServiceSpec) -> Iterator[Reference]:
    """Yield the images that a service runs or mounts by name."""
    for image in image_names(spec):
        if is_uploaded(image):
            continue  # its tag is never resolved
        try:
            yield parse_reference(image).tagged()
        except InvalidArgument:
            continue  # an id


class ImageAccess(msgspec.Struct, frozen=True, kw_only=True):
    """An image that a build of a limited user needs; `login` is an `X-Registry-Auth` value."""

    image: str = ""
    login: str = ""
