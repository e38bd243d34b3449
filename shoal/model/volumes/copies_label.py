"""Reads `shoal.volumes.copies`, the volume label that asks for a replicated volume. Pure.

The label only creates a volume that exists on no node. From then on the volume's record
decides, whatever the label says.

COMPAT(stored 0.2): Versions before 0.3 stored any volume label, so the readers take a label
that cannot be honoured as absent; the managers refuse it in new specs.
"""

import re
from collections.abc import Iterator, Mapping
from shlex import quote

from shoal.model.container import Mount
from shoal.model.errors import InvalidArgument
from shoal.model.formats.units import parse_size
from shoal.model.nodes.plugins import is_volume_plugin
from shoal.model.replication.records import DEFAULT_SIZE
from shoal.model.shoal_labels import COPIES, INITIAL_SIZE, MISPLACED, PIN_VOLUMES, is_on
from shoal.model.spec.service import ServiceSpec

_MISSPELLED = re.compile(
    r"\W*(io\.|x-)?shoal[._-](volumes?[._-])?(cop(y|ys|ie|ies)|replica\w*)\W*", re.IGNORECASE
)
_SHOWN_CHARACTERS = 40
_MIB = 1 << 20
_MIN_SIZE, _MAX_SIZE = 32 * _MIB, 1 << 40


def wants_copies(labels: Mapping[str, str]) -> bool:
    """Whether a volume's labels ask for two copies."""
    return labels.get(COPIES, "").strip() == "2"


def initial_size(labels: Mapping[str, str]) -> int:
    """Return the bytes of a new replicated volume's file system."""
    try:
        return read_size(labels.get(INITIAL_SIZE, ""))
    except ValueError:
        return DEFAULT_SIZE


def read_size(text: str) -> int:
    """Parse a volume's size and round it up to whole MiB, or raise a ValueError for users."""
    try:
        size = parse_size(text)
    except ValueError:
        size = 0
    if not _MIN_SIZE <= size <= _MAX_SIZE:
        shown = text[:_SHOWN_CHARACTERS]
        raise ValueError(f"must be a size from 32m to 1t, such as 500m or 10g, not {shown!r}")
    return -(-size // _MIB) * _MIB


def labels_of(mount: Mount) -> Mapping[str, str]:
    """Return the labels with which a mount creates its volume."""
    return mount.volume_options.labels if mount.volume_options is not None else {}


def labelled_volumes(spec: ServiceSpec) -> tuple[str, ...]:
    """Return the names of the volumes that a service asks to replicate, and that can be."""
    return tuple(
        dict.fromkeys(
            mount.source
            for mount in _mounts(spec)
            if wants_copies(labels_of(mount))
            if not (mount_obstacle(mount) or service_obstacle(spec))
        )
    )


def label_error(labels: Mapping[str, str]) -> str:
    """Return what is wrong with the label's spelling or value, or ""."""
    for name in labels:
        if name != COPIES and _MISSPELLED.fullmatch(name):
            return f"the label {name[:_SHOWN_CHARACTERS]!r} is unknown: did you mean {COPIES}?"
    if (value := labels.get(COPIES, "1").strip()) not in ("1", "2"):
        return (
            f'the label {COPIES} must be "2" for a replicated volume or "1" for a plain one,'
            f" not {value[:_SHOWN_CHARACTERS]!r}"
        )
    if wants_copies(labels) and INITIAL_SIZE in labels:
        try:
            read_size(labels[INITIAL_SIZE])
        except ValueError as error:
            return f"the label {INITIAL_SIZE} {error}"
    return ""


def check_plain_volume(name: str, labels: Mapping[str, str]) -> None:
    """Refuse the label on a volume that one node would create alone, with a single copy."""
    if error := label_error(labels):
        raise InvalidArgument(error, field="Labels")
    if wants_copies(labels):
        raise InvalidArgument(
            "a node cannot create a replicated volume by itself. Put the label on a volume of"
            " `shoal deploy`, `docker stack deploy` or `docker service create`; or create the"
            f" volume without it, and run `shoal volume replicate {quote(name or 'VOLUME')}`"
            " as an admin",
            field="Labels",
        )


def mount_obstacle(mount: Mount) -> str:
    """Return why a mount's volume cannot be replicated, or ""."""
    driver = mount.volume_options.driver_config if mount.volume_options is not None else None
    if not mount.source:
        return "it has no name; give it one"
    if "{{" in mount.source:
        return "its name has a placeholder; give it a fixed name"
    if driver is not None and is_volume_plugin(driver.name):
        return f"the plugin {driver.name} stores it; use the local driver"
    if driver is not None and driver.options:
        return "it has driver options, so its data is not in Shoal's directory; remove them"
    return ""


def service_obstacle(spec: ServiceSpec) -> str:
    """Return why a service cannot use a replicated volume, or ""."""
    if spec.mode.global_ is not None or spec.mode.global_job is not None:
        return (
            f"service {spec.name} is global, and such a volume is mounted on one node at a"
            " time; use the mode replicated"
        )
    if not is_on(spec.labels, PIN_VOLUMES, default=True):
        return (
            f"service {spec.name} has the label {PIN_VOLUMES}=false, so its tasks would not"
            " follow the volume; remove that label"
        )
    return ""


def label_errors(spec: ServiceSpec) -> Iterator[str]:
    """Yield a message for each mount whose label cannot be honoured on any cluster."""
    container = spec.task_template.container_spec
    if container is not None and COPIES in container.labels:
        yield f"{COPIES} {MISPLACED}"
    for mount in _mounts(spec):
        title = f"volume {mount.source}" if mount.source else f"the volume at {mount.target}"
        if error := label_error(labels_of(mount)):
            yield f"{title}: {error}"
        elif wants_copies(labels_of(mount)) and (
            obstacle := mount_obstacle(mount) or service_obstacle(spec)
        ):
            yield f"{title} cannot be replicated: {obstacle}"


def _mounts(spec: ServiceSpec) -> list[Mount]:
    container = spec.task_template.container_spec
    return [m for m in (container.mounts if container else ()) if m.type == "volume"]
