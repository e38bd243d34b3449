"""The request for a build, with the attributes that buildx would send. Pure."""

import hashlib
import posixpath
from collections.abc import Iterator, Mapping, Sequence
from typing import Any

from proto.buildkit import control_pb2
from shoal.cli.build.settings import HOST_NETWORK, BuildSettings
from shoal.common.compose.file_paths import SERVICE_PREFIX, is_remote
from shoal.model.apps.deploy_images import BUILT_BY_DEPLOY, BUILT_BY_LABEL
from shoal.model.errors import InvalidArgument
from shoal.model.validate.container_settings import HOST_GATEWAY

CONTEXT, DOCKERFILE = "context", "dockerfile"
"""BuildKit's names for the client's context directory and Dockerfile directory."""

_GATEWAY_LABEL = "org.mobyproject.buildkit.worker.moby.host-gateway-ip"


def directory_name(path: str) -> str:
    """Return the name under which an additional context is served."""
    return hashlib.sha256(path.encode(errors="surrogateescape")).hexdigest()


def dockerfile_name(settings: BuildSettings) -> str:
    """Return the Dockerfile's path in the directory from which the builder reads it."""
    path = settings.dockerfile or "Dockerfile"
    return posixpath.basename(path) if settings.has_local_dockerfile else path


def choose_platform(wanted: Sequence[str], worker: Any) -> str:
    """Return the platform to build for: the host's own if several are listed."""
    if len(wanted) < 2:
        return "".join(wanted)
    own = [worker.platforms[0].OS, worker.platforms[0].Architecture]
    for platform in wanted:
        if platform.lower().split("/")[:2] == own:
            return platform
    raise InvalidArgument(
        f"build.platforms lacks the host's {'/'.join(own)}, and an image is built for only one:"
        " choose it with the service's `platform`"
    )


def needs_worker(settings: BuildSettings) -> bool:
    """Whether `solve_request` reads the builder's platforms or labels."""
    addresses = (entry.partition("=")[2] for entry in settings.extra_hosts)
    return len(settings.platforms) > 1 or HOST_GATEWAY in addresses


def solve_request(
    settings: BuildSettings, images: Mapping[str, str], worker: Any, machine: str
) -> Any:
    """Return a BuildKit `SolveRequest`; `images` maps service names to image IDs."""
    options = {
        "filename": dockerfile_name(settings),
        "target": settings.target,
        "platform": choose_platform(settings.platforms, worker),
        "image-resolve-mode": "pull" if settings.pull else "",
        "force-network-mode": settings.network,
        "add-hosts": ",".join(_host(entry, worker) for entry in settings.extra_hosts),
        "shm-size": settings.shm_size,
        "ulimit": ",".join(_ulimit(*ulimit) for ulimit in settings.ulimits.items()),
        "no-cache": ",".join(settings.no_cache_filter),
    }
    attributes = {
        **{name: value for name, value in options.items() if value},
        **({"no-cache": ""} if settings.no_cache else {}),
        **{f"build-arg:{name}": value for name, value in settings.args.items()},
        f"label:{BUILT_BY_LABEL}": BUILT_BY_DEPLOY,
        **{f"label:{name}": value for name, value in settings.labels.items()},
        **dict(_contexts(settings, images, machine)),
    }
    return control_pb2.SolveRequest(
        Frontend="dockerfile.v0",
        FrontendAttrs=attributes,
        Entitlements=[HOST_NETWORK] if settings.network == "host" else settings.entitlements,
        Exporters=[control_pb2.Exporter(Type="moby", Attrs={"name": ",".join(settings.tags)})],
    )


def _contexts(
    settings: BuildSettings, images: Mapping[str, str], machine: str
) -> Iterator[tuple[str, str]]:
    if is_remote(settings.context):
        yield CONTEXT, _url(settings.context)
        if settings.has_local_dockerfile:
            yield "dockerfilekey", DOCKERFILE
    for name, value in settings.additional_contexts.items():
        if name in settings.local_contexts:
            yield f"context:{name}", f"local:{directory_name(value)}"
            yield f"sharedkey:localdir:{name}", directory_name(f"{machine}:{value}")
        elif value.startswith(SERVICE_PREFIX):
            yield (
                f"context:{name}",
                f"docker-image://{images[value.removeprefix(SERVICE_PREFIX)]}",
            )
        else:
            yield f"context:{name}", _url(value)


def _url(context: str) -> str:
    if not context.startswith("github.com/"):
        return context
    repository, mark, fragment = context.partition("#")
    return f"https://{repository.removesuffix('.git')}.git{mark}{fragment}"


def _host(entry: str, worker: Any) -> str:
    name, _, address = entry.partition("=")
    return f"{name}={worker.Labels[_GATEWAY_LABEL]}" if address == HOST_GATEWAY else entry


def _ulimit(name: str, limit: Any) -> str:
    soft, hard = (limit["soft"], limit["hard"]) if isinstance(limit, dict) else (limit, limit)
    return f"{name}={soft}:{hard}"
