"""Finds the image name changes that would change the code a service runs. Pure.

Controlling a privileged service's image name grants its privileges. So a node checks with its
manager before it changes a name for a deployer, and before it trusts one for an admin.
"""

from collections.abc import Iterator

import msgspec
from msgspec.structs import replace

from shoal.model.apps.project_binds import is_uploaded
from shoal.model.errors import InvalidArgument
from shoal.model.formats.image_reference import Reference, parse_reference
from shoal.model.service_images import image_names
from shoal.model.spec.service import ServiceSpec


class NameChanges(msgspec.Struct, frozen=True, kw_only=True):
    """Changed image names, each fully qualified and tagged.

    Attributes:
        given: names that gain, lose or publish an image built in the cluster.
        pulled: names that resolve to their registry's image, before and after.
        made: the names in `given` that gain an image, each with its digest if known.
    """

    given: tuple[str, ...] = ()
    pulled: tuple[str, ...] = ()
    made: tuple[str, ...] = ()

    def used_by(self, spec: ServiceSpec) -> Iterator[str]:
        """Yield the changed names that affect a service.

        A tag beside a digest counts, because the next deploy looks it up again.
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
