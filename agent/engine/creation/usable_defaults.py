"""Drop image defaults that are invalid for a container. Pure.

Docker validates the request but not the image, so it runs images that expose `80/http` or have
an unnamed label. Users cannot change the image, so Shoal runs it too, with a warning.
"""

from collections.abc import Callable

from msgspec.structs import replace

from agent.engine.networks.published_ports import parse_port
from shoal.model.container import ContainerConfig
from shoal.model.errors import InvalidArgument
from shoal.model.validate import container_settings as settings
from shoal.model.validate.spec_errors import ENGINE_WORDING

_MAX_WARNINGS, _MAX_LENGTH = 10, 200


def usable_defaults(image: ContainerConfig) -> tuple[ContainerConfig, list[str]]:
    """Return an image's valid defaults, and a warning for each invalid one."""
    faults: list[str] = []

    def passes(check: Callable[..., object], *arguments: object) -> bool:
        try:
            check(*arguments)
        except InvalidArgument as error:
            faults.append(str(error)[:_MAX_LENGTH])
            return False
        return True

    def is_valid(check: Callable[..., object], value: object, field: str) -> bool:
        return passes(check, value, field, ENGINE_WORDING)

    health, signal = image.healthcheck, image.stop_signal
    usable = replace(
        image,
        env=tuple(
            variable
            for variable in image.env or ()
            if is_valid(settings.check_environment, [variable], "Env")
        ),
        labels={
            name: value
            for name, value in image.labels.items()
            if is_valid(settings.check_label_names, [name], "Labels")
        },
        exposed_ports={key: {} for key in image.exposed_ports if passes(_check_port, key)},
        healthcheck=(
            health
            if health and is_valid(settings.check_health, health, "Healthcheck")
            else None
        ),
        stop_signal=signal if is_valid(settings.check_signal, signal, "StopSignal") else "",
    )
    return usable, [
        f"Ignoring an invalid image setting: {fault}" for fault in faults[:_MAX_WARNINGS]
    ]


def _check_port(key: str) -> None:
    """Validate a port or the bounds of a range, without expanding the range."""
    span, slash, protocol = key.partition("/")
    for end in span.split("-", 1):
        parse_port(end + slash + protocol)
