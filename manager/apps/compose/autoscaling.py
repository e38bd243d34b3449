"""Converts `x-shoal-scale`. Pure."""

from collections.abc import Mapping

from manager.apps.compose.element import Element
from shoal.model.autoscaling.settings import (
    KEYS,
    SCALE_KEY,
    InvalidSetting,
    label_text,
    parse_settings,
    scale_settings,
)
from shoal.model.formats.wording import counted
from shoal.model.spec.service import ServiceSpec
from shoal.model.volumes.data_mounts import data_mounts


def scale_label(service: Element) -> str:
    """Return the label for `x-shoal-scale`; empty if the service has none.

    An empty value, as from `${IDLE}`, is unset.
    """
    given = service[SCALE_KEY]
    if not given.is_given:
        return ""
    if not isinstance(given.value, Mapping):
        given.refuse("expected a mapping, such as {min: 1, max: 8, cpu: 70%}")
        return ""
    values = {key: text for key in KEYS if (text := given[key].text().strip())}
    try:
        settings = parse_settings(values)
    except InvalidSetting as error:
        given[error.key].refuse(error.sentence)
        return ""
    for count in (service["scale"], service["deploy"]["replicas"]):
        replicas = count.integer()
        if replicas is not None and replicas != settings.awake(replicas):
            least = f"{settings.awake(0)} to " if settings.awake(0) < settings.max else ""
            count.refuse(
                f"{SCALE_KEY} starts with {least}{counted(settings.max, 'replica')}, not"
                f" {replicas}: remove this key"
            )
    return label_text(values)


def note_shared_data(service: Element, spec: ServiceSpec) -> None:
    """Warn of replicas that would share files; the first of them may run alone for months."""
    if (settings := scale_settings(spec)) is None or settings.max == 1:
        return
    shared = (
        storage for storage in data_mounts(spec).values() if storage.is_shared_by_replicas
    )
    if (storage := next(shared, None)) is not None:
        service[SCALE_KEY].notice(
            f"up to {settings.max} replicas will write to {storage.description}, which corrupts"
            " a database: keep this only if the program supports shared files"
        )
