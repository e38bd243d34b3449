"""The images that a service needs on its nodes. Pure."""

from shoal.model.apps.files.project_binds import is_uploaded, seed_images
from shoal.model.spec.service import ServiceSpec
from shoal.model.spec.task import ContainerSpec


def image_names(spec: ServiceSpec) -> list[str]:
    """Return the images a service runs, mounts, or fills its volumes from."""
    container = spec.task_template.container_spec or ContainerSpec()
    mounted = (mount.source for mount in container.mounts if mount.type == "image")
    seeds = (image for mount in container.mounts for image in seed_images(mount))
    # COMPAT(stored 0.2): Seeds are labels, in which versions before 0.3 accepted any text.
    return list(dict.fromkeys((container.image, *mounted, *filter(is_uploaded, seeds))))
