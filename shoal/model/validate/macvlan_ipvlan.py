"""Validate options of macvlan and ipvlan networks, which use an interface of the host. Pure.

The options are the same for local networks (`local_network`) and cluster networks (`network`).
"""

from collections.abc import Mapping

from shoal.model.errors import InvalidArgument
from shoal.model.spec.network import ENABLE_IPV4, ENABLE_IPV6, MTU, NetworkSpec
from shoal.model.validate.container_settings import is_docker_network_option

PARENT = "parent"
MAX_INTERFACE_NAME = 15
DRIVER_OPTIONS: Mapping[str, Mapping[str, tuple[str, ...]]] = {
    "macvlan": {"macvlan_mode": ("bridge", "private", "vepa", "passthru")},
    "ipvlan": {
        "ipvlan_mode": ("l2", "l3", "l3s"),
        "ipvlan_flag": ("bridge", "private", "vepa"),
    },
}


def parent_of(spec: NetworkSpec) -> str:
    """Return the host interface that the network uses; "" for other drivers."""
    return spec.options.get(PARENT, "") if spec.driver in DRIVER_OPTIONS else ""


def check_parent_and_options(spec: NetworkSpec) -> None:
    """Raise InvalidArgument, naming the option, for an invalid parent or driver option."""
    choices = DRIVER_OPTIONS[spec.driver]
    parent = spec.options.get(PARENT, "")
    if len(parent) > MAX_INTERFACE_NAME or parent == "lo":
        raise InvalidArgument(
            f"Options.parent: {parent!r} is not a valid parent interface",
            field="Options.parent",
        )
    for name, value in spec.options.items():
        path = f"Options.{name}"
        if name in choices:
            if value not in choices[name]:
                raise InvalidArgument(
                    f"{path}: {value!r} is not one of {', '.join(choices[name])}", field=path
                )
        elif name not in (MTU, ENABLE_IPV4, ENABLE_IPV6) and is_docker_network_option(name):
            raise unknown_option(path, spec.driver, (PARENT, MTU, *choices))


def unknown_option(path: str, driver: str, known: tuple[str, ...]) -> InvalidArgument:
    """Return the error for a Docker option that the driver does not support."""
    names = ", ".join(known)
    return InvalidArgument(f"{path}: {driver} networks know only {names}", field=path)
