"""Refuses dependencies on a service that scales to zero. Pure."""

from collections.abc import Mapping

from manager.apps.compose.app_spec import AppService
from manager.apps.compose.document import Document
from shoal.model.autoscaling.settings import SCALE_KEY, scale_settings
from shoal.model.validate.sleep import ONLY_REQUESTS


def check_sleepers(document: Document, services: Mapping[str, AppService]) -> None:
    """Refuse `min: 0` for a service that others call by name, which does not wake it."""
    for key, service in services.items():
        settings = scale_settings(service.spec)
        if settings is None or settings.min:
            continue
        users = [
            name
            for name, other in services.items()
            if any(dependency.service == key for dependency in other.depends_on)
        ]
        if users:
            document.root["services"][key][SCALE_KEY].refuse(
                f"{ONLY_REQUESTS}, so {' and '.join(users)} would find it asleep: set min to 1,"
                " or remove the dependency"
            )
