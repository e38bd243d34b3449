"""Converts bind mounts of absolute host paths. Pure."""

from msgspec.structs import replace

from manager.apps.compose.element import Element
from shoal.model.container import BindOptions, Mount
from shoal.model.host_paths import bind_source


def host_bind(item: Element, mount: Mount) -> Mount:
    """Return the mount for an item of `volumes` that binds an absolute path."""
    return replace(mount, bind_options=bind_options(item["bind"]))


def bind_options(bind: Element) -> BindOptions | None:
    recursive = bind["recursive"].choice("enabled", "disabled", "writable", "readonly")
    options = BindOptions(
        propagation=bind["propagation"].text(),
        create_mountpoint=bind["create_host_path"].flag(),
        non_recursive=recursive == "disabled",
        read_only_non_recursive=recursive == "writable",
        read_only_force_recursive=recursive == "readonly",
    )
    return None if options == BindOptions() else options


def required_paths(service: Element) -> frozenset[str]:
    """Return the paths with `create_host_path: false`. Compose creates all others."""
    return frozenset(
        bind_source(Mount(type="bind", source=item["source"].text()))
        for item in service["volumes"].items()
        if (create := item["bind"]["create_host_path"]).is_given and not create.flag()
    ) - {""}
