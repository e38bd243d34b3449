"""Hides the options of volume drivers, such as a CIFS password, from deployers. Pure.

A service with such options is privileged, so a deployer cannot write a masked spec back.
"""

from msgspec.structs import replace

from shoal.common.engine_http.masking import MASKED
from shoal.model.apps.compose_files import WrittenProject
from shoal.model.container import Mount
from shoal.model.spec.service import ServiceSpec


def masked_spec(spec: ServiceSpec) -> ServiceSpec:
    if (container := spec.task_template.container_spec) is None:
        return spec
    container = replace(container, mounts=tuple(map(_masked_mount, container.mounts)))
    return replace(spec, task_template=replace(spec.task_template, container_spec=container))


def _masked_mount(mount: Mount) -> Mount:
    if (options := mount.volume_options) is None or (driver := options.driver_config) is None:
        return mount
    driver = replace(driver, options=dict.fromkeys(driver.options, MASKED))
    return replace(mount, volume_options=replace(options, driver_config=driver))


def has_driver_options(project: WrittenProject) -> bool:
    """Whether the Compose files or their variables may contain driver options."""
    return any("driver_opts" in text for text in project.texts.values())
