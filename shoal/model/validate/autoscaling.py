"""Validate the autoscaling labels of a service. Pure."""

from shoal.model.autoscaling.settings import (
    MANUAL_LABEL,
    SCALE_LABEL,
    InvalidSetting,
    ScaleSettings,
    parse_label,
)
from shoal.model.defaults import Mode, mode_of
from shoal.model.services.endpoint_options import has_fixed_address
from shoal.model.sidecars import owner_names
from shoal.model.spec.service import ServiceSpec
from shoal.model.validate.sleep import obstacle_to_sleep
from shoal.model.validate.spec_errors import invalid

SCALE_FIELD = f"Labels.{SCALE_LABEL}"


def check_autoscaling(spec: ServiceSpec) -> None:
    """Refuse invalid settings, and settings that cannot work for this service."""
    for name, value in spec.labels.items():
        if name == MANUAL_LABEL and value.strip().lower() not in ("true", "false"):
            raise invalid(f"Labels.{name}", "expected true or false")
        if name.lower().startswith(SCALE_LABEL) and name not in (SCALE_LABEL, MANUAL_LABEL):
            raise invalid(
                f"Labels.{name}", f"unknown label: use {SCALE_LABEL}=min=1,max=8,cpu=70%"
            )
    if (text := spec.labels.get(SCALE_LABEL)) is None:
        return
    try:
        settings = parse_label(text)
    except InvalidSetting as error:
        raise invalid(SCALE_FIELD, str(error)) from error
    if obstacle := _obstacle(spec, settings):
        raise invalid(SCALE_FIELD, obstacle)


def _obstacle(spec: ServiceSpec, settings: ScaleSettings) -> str:
    if (mode := mode_of(spec)) is not Mode.REPLICATED:
        return f"only replicated services scale, and this one is {mode}"
    if settings.max > 1 and has_fixed_address(spec):
        return "a fixed IP or MAC address belongs to one task: remove it, or set max to 1"
    if owner_names(spec):
        return "it joins the namespaces of another service, so it cannot scale by itself"
    return "" if settings.min else obstacle_to_sleep(spec)
