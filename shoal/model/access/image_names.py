"""Which changes of image names would put other code into a service. Pure.

Who decides what a privileged service's image name means has its privileges. A host asks its
manager before it changes a name for a deployer, and before it relies on one for an admin.
"""

from collections.abc import Iterator

import msgspec
from msgspec.structs import replace

from shoal.model.apps.project_binds import is_uploaded
from shoal.model.errors import InvalidArgument
from shoal.model.formats.image_reference import Reference, parse_reference
from shoal.model.service_images import image_names
from shoal.model.spec.service import ServiceSpec

NAME_CHECK_PATH = "/internal/image-names"


class NameChanges(msgspec.Struct, frozen=True, kw_only=True):
    """Full names with a tag.

    Attributes:
        given: these get, lose or publish an image that was made in the cluster.
        pulled: these mean what their registry says, before and after.
        made: those of `given` that get an image, each with its digest if that is known.
    """

    given: tuple[str, ...] = ()
    pulled: tuple[str, ...] = ()
    made: tuple[str, ...] = ()

    def used_by(self, spec: ServiceSpec) -> Iterator[str]:
        """Yield the changed names that matter to a service.

        A tag beside a digest counts, because the next deploy looks it up again.
        """
        for image in images_of(spec):
            name = replace(image, digest=None).tagged()
            if name.full in self.given or (name.full in self.pulled and not image.digest):
                yield name.familiar


def images_of(spec: ServiceSpec) -> Iterator[Reference]:
    """Yield the images that a service runs or mounts by a name."""
    for image in image_names(spec):
        if is_uploaded(image):
            continue  # nothing ever looks up its tag
        try:
            yield parse_reference(image).tagged()
        except InvalidArgument:
            continue  # an id
