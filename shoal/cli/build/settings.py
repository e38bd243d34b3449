"""Validates a service's `build`: each key is applied or rejected with a reason. Pure."""

import csv
from collections.abc import Mapping, Sequence
from typing import Any

import msgspec
from msgspec.structs import replace

from shoal.cli.compose.project import Project
from shoal.common.compose.file_paths import SERVICE_PREFIX, is_remote
from shoal.model.apps.names import built_image_name
from shoal.model.compose.key_paths import WrongValue, check_keys, errors_at
from shoal.model.formats.image_reference import parse_reference
from shoal.model.formats.numbers import parse_bool

HOST_NETWORK = "network.host"
_NO_PRIVILEGES = "privileged builds are not supported: do such steps when the container starts"
_NO_ATTESTATIONS = "attestations are not supported: remove the key, or set it to false"


class BuildSettings(msgspec.Struct, frozen=True, kw_only=True):
    """The keys of `build` in long form. The first of `tags` is the name of the image."""

    context: str
    dockerfile: str = ""
    dockerfile_inline: str = ""
    additional_contexts: Mapping[str, str] = {}
    args: Mapping[str, str] = {}
    cache_from: Sequence[str] = ()
    cache_to: Sequence[str] = ()
    entitlements: Sequence[str] = ()
    extra_hosts: Sequence[str] = ()
    isolation: str = ""
    labels: Mapping[str, str] = {}
    network: str = ""
    no_cache: bool = False
    no_cache_filter: Sequence[str] = ()
    platforms: Sequence[str] = ()
    privileged: bool = False
    provenance: str = ""
    pull: bool = False
    sbom: str = ""
    secrets: Sequence[Mapping[str, Any]] = ()
    shm_size: str = ""
    ssh: Sequence[str] = ()
    tags: Sequence[str] = ()
    target: str = ""
    ulimits: Mapping[str, Any] = {}

    @property
    def needed_services(self) -> list[str]:
        """The services whose images are contexts of this build."""
        contexts = self.additional_contexts.values()
        return [
            c.removeprefix(SERVICE_PREFIX) for c in contexts if c.startswith(SERVICE_PREFIX)
        ]

    @property
    def local_contexts(self) -> dict[str, str]:
        """The additional contexts that are local directories."""
        return {name: c for name, c in self.additional_contexts.items() if c.startswith("/")}

    @property
    def has_local_dockerfile(self) -> bool:
        is_named = bool(self.dockerfile_inline) or self.dockerfile.startswith("/")
        return is_named or not is_remote(self.context)


def build_settings(project: Project, name: str) -> BuildSettings:
    """Validate and return a service's `build` settings, even if it is inactive."""
    service = project.services.get(name) or project.inactive_services[name]
    place = ("services", name, "build")
    with errors_at(*place):
        check_keys(service["build"], BuildSettings.__struct_fields__)
        settings = msgspec.convert(service["build"], BuildSettings)
    for key, (is_wrong, sentence) in _refusals(settings).items():
        if is_wrong:
            raise WrongValue((*place, key), sentence)
    for at, secret in enumerate(settings.secrets):
        with errors_at(*place, "secrets", at):
            _check_secret(secret, project)
    if not settings.ssh and settings.context.startswith(("git@", "ssh://")):
        settings = replace(settings, ssh=("default",))
    tags = image_names(project, name)
    for tag in tags:
        with errors_at("services", name):
            parse_reference(tag)
    platform = service.get("platform") or project.environment.get("DOCKER_DEFAULT_PLATFORM")
    if platform and settings.platforms and platform not in settings.platforms:
        raise WrongValue(
            (*place, "platforms"),
            f"must include {platform}, the platform that the service runs on",
        )
    return replace(
        settings, tags=tags, platforms=(platform,) if platform else settings.platforms
    )


def image_names(project: Project, name: str) -> tuple[str, ...]:
    """Return the image name and tags of a service with `build`."""
    service = project.services.get(name) or project.inactive_services[name]
    own = service.get("image") or built_image_name(project.name, name)
    return (own, *service["build"].get("tags", ()))


def _refusals(settings: BuildSettings) -> dict[str, tuple[bool, str]]:
    return {
        "additional_contexts": (
            any(
                context.startswith("oci-layout:")
                for context in settings.additional_contexts.values()
            ),
            "OCI layouts are not supported: load the image, and write docker-image://NAME",
        ),
        "dockerfile_inline": (
            bool(settings.dockerfile and settings.dockerfile_inline),
            "use either this or `dockerfile`",
        ),
        "entitlements": (
            any(entitlement != HOST_NETWORK for entitlement in settings.entitlements),
            f"only {HOST_NETWORK} is supported",
        ),
        "isolation": (settings.isolation not in ("", "default"), "Linux has only `default`"),
        "network": (
            settings.network not in ("", "default", "host", "none"),
            "a build cannot join a network: use default, host or none",
        ),
        "privileged": (settings.privileged, _NO_PRIVILEGES),
        "provenance": (parse_bool(settings.provenance or "0") is not False, _NO_ATTESTATIONS),
        "sbom": (parse_bool(settings.sbom or "0") is not False, _NO_ATTESTATIONS),
    }


def _check_secret(secret: Mapping[str, Any], project: Project) -> None:
    for key in ("uid", "gid", "mode"):
        if key in secret:
            raise ValueError(f"set {key} in the Dockerfile: RUN --mount=type=secret,{key}=...")
    check_keys(secret, ("source", "target"))
    defined = project.build_secrets.get(secret["source"], {})
    if "environment" in defined:
        raise ValueError(f"the variable {defined['environment']} is not set: add it to .env")
    if "file" not in defined and "content" not in defined:
        raise ValueError(
            f"define {secret['source']} under the top-level `secrets`, with file or environment"
        )


def parse_cache(entry: str) -> dict[str, str]:
    """Read an entry of `cache_from` or `cache_to`: an image, or `type=TYPE,KEY=VALUE...`."""
    if "=" not in entry:
        return {"type": "registry", "ref": entry}
    pairs = (field.partition("=") for row in csv.reader(entry.splitlines()) for field in row)
    return {"type": ""} | {key.strip().lower(): value for key, _, value in pairs}
