"""Data types that describe images. Pure.

They follow Docker's image configuration and the OCI specifications. Fields that Shoal does not
use are ignored on reading; the stored blob keeps them. `agent.images.store` creates these
values; the engine, the API and the runtime read them.
"""

from collections.abc import Mapping, Sequence
from datetime import UTC, datetime
from enum import StrEnum
from typing import Any

import msgspec

from agent.images.platforms import Platform

PART_OF_STEP = "part"
"""The `cache_key` of all but the last history entry of a step with several layers.

It matches no step, so the first layer cannot be taken for the whole step.
"""
USER = ""
"""The `owner` of an image that stays until a user removes it."""


class Healthcheck(msgspec.Struct, frozen=True, kw_only=True, rename="pascal"):
    """The health check of an image. Durations are in nanoseconds, as in Docker."""

    test: tuple[str, ...] | None = None
    interval: int | None = None
    timeout: int | None = None
    start_period: int | None = None
    start_interval: int | None = None
    retries: int | None = None


class ImageConfig(msgspec.Struct, frozen=True, kw_only=True, rename="pascal"):
    """Defaults for containers of the image. None and empty both mean: not set."""

    env: tuple[str, ...] | None = None
    cmd: tuple[str, ...] | None = None
    entrypoint: tuple[str, ...] | None = None
    user: str | None = None
    working_dir: str | None = None
    exposed_ports: Mapping[str, Any] | None = None
    volumes: Mapping[str, Any] | None = None
    labels: Mapping[str, str] | None = None
    stop_signal: str | None = None
    healthcheck: Healthcheck | None = None
    shell: tuple[str, ...] | None = None
    on_build: tuple[str, ...] | None = None


class HistoryEntry(msgspec.Struct, frozen=True, kw_only=True):
    """One build step, or one of its layers.

    Attributes:
        empty_layer: the step has no layer.
        cache_key: digest of the step's inputs, if Shoal built it:
            `agent.build.builder.cache.step_keys`.
    """

    created: str | None = None
    created_by: str | None = None
    author: str | None = None
    comment: str | None = None
    empty_layer: bool = False
    cache_key: str | None = msgspec.field(name="shoal.cache_key", default=None)


class RootFS(msgspec.Struct, frozen=True, kw_only=True):
    """The layers, lowest first, by the digest of their uncompressed archive (`diff_id`)."""

    type: str = "layers"
    diff_ids: tuple[str, ...] | None = None


class ImageDocument(msgspec.Struct, frozen=True, kw_only=True):
    """The configuration blob. Its digest is the image's id. Only plugins have `interface`."""

    architecture: str = ""
    os: str = ""
    variant: str | None = None
    os_version: str | None = msgspec.field(name="os.version", default=None)
    created: str | None = None
    author: str | None = None
    comment: str | None = None
    container: Any = None
    container_config: Any = None
    config: ImageConfig | None = None
    rootfs: RootFS = RootFS()
    history: tuple[HistoryEntry, ...] | None = None
    interface: Any = None

    @property
    def committed(self) -> tuple[str, Mapping[str, Any]]:
        """The id and configuration of its container. Other tools' values may have any type."""
        if isinstance(self.container, str) and isinstance(self.container_config, dict):
            return self.container, self.container_config
        return "", {}

    @property
    def platform(self) -> Platform:
        return Platform(os=self.os, architecture=self.architecture, variant=self.variant or "")


class Origin(StrEnum):
    """How this host got a tag or a manifest."""

    LOCAL = "local"
    """Built, loaded or tagged here."""
    REGISTRY = "registry"
    """Pulled from a registry, also through other hosts, or pushed to one."""
    PEER = "peer"
    """Created on another host of the cluster."""


class Image(msgspec.Struct, frozen=True, kw_only=True):
    """An image of the store.

    Attributes:
        id: `sha256:` and the digest of the configuration.
        repo_tags: familiar names with a tag, sorted.
        is_origin_guessed: it has a tag from a version that recorded no origins.
        repo_digests: familiar names with the digest that was pulled, sorted.
        unpublished_manifests: its manifests whose origin is not a registry.
        indexes, owner: as in `ImageRecord`.
        origins: how this host got each tag and manifest.
        layers: diff ids, lowest first.
        size: bytes of all layers, unpacked.
        tagged_at: when it last got a name, RFC 3339.
        built_at: when a build step last produced it on this host, RFC 3339.
        container, container_config: of the container that it was committed from, if any.
        parent: id of the image that it was built from, if built on this host.
        stages: ids of the images of other build stages that it used.
        is_cache: it was created for a build and never had a name.
        by_deployer: a deployer (a non-admin user) added or built it.
        by_app: as in `ImageRecord`.
        is_plugin: it is the content of a managed plugin.
        is_recovered: as in `ImageRecord`.
        is_damaged: its configuration is lost, so only its names and digests are known.
    """

    id: str
    repo_tags: tuple[str, ...] = ()
    is_origin_guessed: bool = False
    repo_digests: tuple[str, ...] = ()
    manifest_digest: str
    unpublished_manifests: tuple[str, ...] = ()
    indexes: tuple[str, ...] = ()
    owner: str = USER
    origins: Mapping[str, Origin] = {}
    config: ImageConfig
    architecture: str
    os: str
    variant: str = ""
    created: str | None = None
    author: str = ""
    comment: str = ""
    layers: tuple[str, ...] = ()
    layer_sizes: tuple[int, ...] = ()
    history: tuple[HistoryEntry, ...] = ()
    size: int = 0
    tagged_at: str = ""
    built_at: str = ""
    container: str = ""
    container_config: Mapping[str, Any] = {}
    parent: str = ""
    stages: tuple[str, ...] = ()
    is_cache: bool = False
    by_deployer: bool = False
    by_app: str = ""
    is_plugin: bool = False
    is_recovered: bool = False
    is_damaged: bool = False

    @property
    def short_id(self) -> str:
        """Return the 12-digit short id."""
        return self.id.removeprefix("sha256:")[:12]

    @property
    def names(self) -> tuple[str, ...]:
        """Return all names, with tags and with digests."""
        return (*self.repo_tags, *self.repo_digests)

    @property
    def is_in_registry(self) -> bool:
        """Whether a registry has the image under each of its tags."""
        of_tags = {
            origin for key, origin in self.origins.items() if not key.startswith("sha256:")
        }
        if of_tags:
            return of_tags == {Origin.REGISTRY}
        return Origin.REGISTRY in self.origins.values()


class HistoryRow(msgspec.Struct, frozen=True, kw_only=True):
    """One row of `docker history`."""

    id: str
    created: str | None
    created_by: str
    tags: tuple[str, ...]
    size: int
    comment: str


class RemoteDescriptor(msgspec.Struct, frozen=True, kw_only=True):
    """The descriptor of an image name in a registry."""

    media_type: str
    digest: str
    size: int
    platforms: tuple[Platform, ...]


class Progress(msgspec.Struct, frozen=True, kw_only=True):
    """One step of a pull, push or load. `layer` is a short digest; empty: the whole image."""

    status: str
    layer: str = ""
    current: int = 0
    total: int = 0


def next_step(history: Sequence[HistoryEntry], start: int) -> Sequence[HistoryEntry]:
    """Return the entries of the step that begins at `start`; none if there is no such step."""
    for end in range(start, len(history)):
        if history[end].cache_key != PART_OF_STEP:
            return history[start : end + 1]
    return ()


def platform_of(image: Image) -> Platform:
    return Platform(os=image.os, architecture=image.architecture, variant=image.variant)


def unix_seconds(created: str | None) -> int:
    """Return an RFC 3339 time as seconds since 1970, or 0 if it is missing or invalid."""
    at = parse_rfc3339(created)
    return int(at.timestamp()) if at is not None else 0


def parse_rfc3339(created: str | None) -> datetime | None:
    """Parse an RFC 3339 time. Return None if it is missing or invalid."""
    try:
        at = datetime.fromisoformat(created or "")
    except ValueError:
        return None
    return at if at.tzinfo else at.replace(tzinfo=UTC)
