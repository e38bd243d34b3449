"""Leave out those defaults of an image that no container can have. Pure.

Docker checks a request, but not the image: one that exposes `80/http` or has a label without a
name runs there. Its users cannot change it, so it runs here too, with a warning.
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
    """Return an image's defaults without the invalid ones, and a warning for each of those."""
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
            one for one in image.env or () if is_valid(settings.check_environment, [one], "Env")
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
        f"A setting of the image is left out: {one}" for one in faults[:_MAX_WARNINGS]
    ]


def _check_port(key: str) -> None:
    """Check a port, or the ends of a range, without making the range's ports."""
    span, slash, protocol = key.partition("/")
    for end in span.split("-", 1):
        parse_port(end + slash + protocol)
