"""Converts bind mounts of absolute paths, which name files of a node. Pure."""

from msgspec.structs import replace

from manager.compose.element import Element
from shoal.model.container import BindOptions, Mount
from shoal.model.data_mounts import is_data_path


def host_bind(item: Element, mount: Mount) -> Mount:
    """Return the mount for an item of `volumes` that binds an absolute path."""
    _note_host_path(item, mount)
    return replace(mount, bind_options=bind_options(item["bind"]))


def _note_host_path(item: Element, mount: Mount) -> None:
    is_data = is_data_path(mount.source)
    if is_data and not mount.read_only and not item["bind"]["create_host_path"].is_given:
        item.notice(
            f"{mount.source!r} must exist on the task's host: choose the host with"
            " deploy.placement.constraints; bind.create_host_path: true creates the directory"
        )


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
