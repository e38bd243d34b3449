"""Converts `x-shoal-scale`. Pure."""

from collections.abc import Mapping

from manager.apps.compose.element import Element
from shoal.model.autoscaling.settings import (
    KEYS,
    SCALE_KEY,
    InvalidSetting,
    label_text,
    parse_settings,
)


def scale_label(service: Element) -> str:
    """Return the label for `x-shoal-scale`; empty if the service has none."""
    given = service[SCALE_KEY]
    if not given.is_given:
        return ""
    if not isinstance(given.value, Mapping):
        given.refuse("expected a mapping, such as {min: 1, max: 8, cpu: 70%}")
        return ""
    values = {key: given[key].text() for key in KEYS if given[key].is_given}
    try:
        settings = parse_settings(values)
    except InvalidSetting as error:
        given[error.key].refuse(error.sentence)
        return ""
    for count in (service["scale"], service["deploy"]["replicas"]):
        replicas = count.integer()
        if replicas is not None and replicas != settings.awake(replicas):
            count.refuse(
                f"{SCALE_KEY} starts with {settings.awake(0)} to {settings.max} replicas, not"
                f" {replicas}: remove this key"
            )
    return label_text(values)
