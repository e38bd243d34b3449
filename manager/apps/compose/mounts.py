"""Converts `volumes`, `volumes_from` and `tmpfs` of a service, and top-level volumes. Pure."""

import posixpath
from collections.abc import Iterator

import msgspec
from msgspec.structs import replace

from manager.apps.compose.app_spec import MountedFile, ProjectBind
from manager.apps.compose.document import Document, is_external, note_settings_of_external
from manager.apps.compose.element import Element
from manager.apps.compose.host_binds import bind_options, host_bind
from manager.apps.compose.project_binds import (
    bound_device,
    can_be_config,
    device_path,
    is_project_bind,
    project_bind,
)
from manager.apps.compose.secrets_and_configs import config_of_bind, mounted_files
from shoal.model.container import DriverConfig, ImageOptions, Mount, TmpfsOptions, VolumeOptions
from shoal.model.nodes.plugins import is_volume_plugin
from shoal.model.spec.secrets_and_configs import PayloadSpec

_REFUSED_TYPES = {
    "cluster": "there are no CSI volumes: use a named volume, with NFS in its driver_opts, and"
    " deploy as an admin",
    "npipe": "named pipes are for Windows: bind a Unix socket",
}


class Mounts(msgspec.Struct):
    """A service's mounts, project binds and files, and the configs that replace some binds."""

    mounts: list[Mount] = []
    binds: list[ProjectBind] = []
    configs: list[PayloadSpec] = []
    files: list[MountedFile] = []


def mounts_of(document: Document, service: Element) -> Mounts:
    """Return all mounts of a service."""
    found = Mounts(files=list(mounted_files(document, service)))
    own = [(item, _mount(document, item)) for item in service["volumes"].items()]
    inherited = {
        posixpath.normpath(mount.target): (item, mount)
        for item, mount in _inherited(document, service)
    }
    for _, mount in own:
        inherited.pop(posixpath.normpath(mount.target), None)
    for item, mount in (*own, *inherited.values()):
        if not is_project_bind(mount):
            found.mounts.append(mount)
        elif can_be_config(document, mount) and mount.source == item["source"].text():
            config, file = config_of_bind(document, item)
            found.configs.append(config)
            found.files.append(file)
            found.binds.append(replace(project_bind(item, mount), config=config.name))
        else:
            found.binds.append(project_bind(item, mount))
    found.mounts += map(_tmpfs, service["tmpfs"].texts())
    return found


def _mount(document: Document, item: Element) -> Mount:
    kind = item["type"].choice("volume", "bind", "tmpfs", "image", *_REFUSED_TYPES) or "volume"
    mount = Mount(
        type=kind,
        source=item["source"].text(),
        target=item["target"].required_text("the path in the container"),
        read_only=item["read_only"].flag(),
        consistency=item["consistency"].text(),
    )
    if kind in _REFUSED_TYPES:
        item.refuse(_REFUSED_TYPES[kind])
        item.settle()
        return mount
    if mount.consistency:
        item["consistency"].notice("has no effect on Linux")
    if item["bind"]["selinux"].choice("z"):
        item.notice("nothing is relabelled (:z), because containers get no SELinux labels")
    bind, tmpfs = bind_options(item["bind"]), item["tmpfs"]
    given = {"bind": bind, **{key: item[key].value for key in ("volume", "tmpfs", "image")}}
    for other, options in given.items():
        if options and other != kind:
            item[other].refuse(f"these options do not apply to a {kind} mount: remove them")
    if kind == "image":
        subpath = item["image"]["subpath"].text()
        return replace(mount, image_options=ImageOptions(subpath=subpath) if subpath else None)
    if kind == "volume":
        return _volume(document, item, mount)
    if kind == "bind":
        if mount.source.startswith("/"):
            return host_bind(item, mount)
        return replace(mount, bind_options=bind)
    limits = TmpfsOptions(
        size_bytes=tmpfs["size"].size() or 0, mode=tmpfs["mode"].file_mode() or 0
    )
    return replace(mount, tmpfs_options=limits if tmpfs.is_given else None)


def _volume(document: Document, item: Element, mount: Mount) -> Mount:
    given = item["volume"]
    is_named = bool(mount.source) and document.check_declared("volumes", mount.source, item)
    declared = volume_options(document, mount.source) if is_named else VolumeOptions()
    options = replace(
        declared,
        no_copy=given["nocopy"].flag(),
        subpath=given["subpath"].text(),
        labels={**given["labels"].text_map(), **declared.labels},
    )
    if not mount.source:
        item.notice(
            "with one replica, an anonymous volume is kept on its node and hides the files of"
            f" newer images: name it (NAME:{mount.target}) for data, or, if no volume of the"
            " service has data, set the label shoal.volumes.pin=false to get a new one with"
            " each task"
        )
    if path := device_path(document, item):
        return replace(mount, type="bind", source=path)
    if not is_named:
        return replace(mount, volume_options=None if options == declared else options)
    return replace(
        mount, source=document.name_of("volumes", mount.source), volume_options=options
    )


def volume_options(document: Document, key: str) -> VolumeOptions:
    """Return the options with which nodes create a top-level volume on first use."""
    declared = document.root["volumes"][key]
    if is_external(declared):
        note_settings_of_external(declared, "driver", "driver_opts", "labels")
        return VolumeOptions()
    driver, options = declared["driver"], declared["driver_opts"]
    config = DriverConfig(name=driver.text(), options=options.text_map())
    is_relative = config.options.get("device", "").startswith(".")
    if is_relative and not is_volume_plugin(config.name) and not bound_device(declared):
        options["device"].refuse("add `o: bind` for a directory, or give an absolute path")
    return VolumeOptions(
        labels=document.labels(declared["labels"]),
        driver_config=config if config.name or options.is_given else None,
    )


def _inherited(document: Document, service: Element) -> Iterator[tuple[Element, Mount]]:
    """Yield the mounts of `volumes_from`, each with the element that describes it."""
    instead = "mount a named volume in both"
    for entry in service["volumes_from"].items():
        key, _, access = entry.text().partition(":")
        if access not in ("", "ro", "rw"):
            entry.refuse(f"give SERVICE or SERVICE:ro; for a container, {instead}")
        elif document.check_declared("services", key, entry):
            other = document.root["services"][key]
            found = [(item, _mount(document, item)) for item in other["volumes"].items()]
            found = [(item, mount) for item, mount in found if mount.type != "tmpfs"]
            if anonymous := [mount.target for _, mount in found if not mount.source]:
                entry.refuse(
                    f"anonymous volumes cannot be shared: declare a top-level volume NAME, and"
                    f" write NAME:{anonymous[0]} in {key}. That volume is new: if {key} already"
                    " has data there, save it with `shoal cp` first"
                )
            elif not found or other["volumes_from"].value:
                entry.refuse(
                    f"only named volumes and binds that {key} lists are shared: {instead}"
                )
            entry.notice(f"shares the volumes that {key} lists, not those of its image")
            for item, mount in found:
                yield item, replace(mount, read_only=mount.read_only or access == "ro")


def _tmpfs(text: str) -> Mount:
    target, _, given = text.partition(":")
    options = tuple(tuple(option.split("=", 1)) for option in given.split(",") if option)
    return Mount(
        type="tmpfs",
        target=posixpath.normpath(target),
        tmpfs_options=TmpfsOptions(options=options) if options else None,
    )
