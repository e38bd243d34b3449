"""Converts a BuildKit request to builder options, refusing unsupported ones by name. Pure."""

from collections.abc import Callable, Mapping
from ipaddress import ip_address
from typing import Any

import msgspec
from msgspec.structs import replace

from agent.build.builder.request import BuildRequest
from agent.build.buildkit.definitions import IMAGE, image_of, remote_source_of
from agent.build.buildkit.outputs import parse_epoch
from agent.images.platforms import is_same, parse_platform
from shoal.model.container import Ulimit
from shoal.model.dockerfile.build_protocol import BUILD_GROUP
from shoal.model.errors import InvalidArgument, Unimplemented
from shoal.model.formats.numbers import parse_integer
from shoal.model.validate.container_settings import HOST_GATEWAY

_BUILD_ARG, _LABEL, _CONTEXT = "build-arg:", "label:", "context:"
_SESSION, _SHARED_KEY = "local-sessionid:", "sharedkey:localdir:"
_READ_ELSEWHERE = (
    _BUILD_ARG,
    _LABEL,
    _CONTEXT,
    _SESSION,
    "sharedkey:",
    "input-metadata:",
    "input:",
)
_WITHOUT_EFFECT = (
    *("filename", "context", "contextkey", "dockerfilekey", "cmdline", "source"),
    *("cache-imports", "platform"),
)
"""Attributes that do not affect `BuildRequest`. Cache options come from `SolveRequest`."""

_FOR_PROVENANCE = "vcs:"
"""Clients send Git metadata with every build, for an attestation that Shoal does not create."""

_KNOWN_FEATURES = frozenset({"inputs", "contexts", "gitquerystring", "subrequests"})
HOST_GATEWAY_ADDRESS = "192.0.2.1"
"""Placeholder IP address for `host-gateway`: clients need one, but it differs by network."""

_MAX_GROUP_LENGTH = 100
_INPUT = "input:"
_FEATURE = "moby.buildkit.frontend."


class Options(msgspec.Struct, frozen=True, kw_only=True):
    """The options of one build.

    Attributes:
        dockerfile: path of the Dockerfile in its directory.
        dockerfile_directory: the client's name for the Dockerfile's directory; empty for a
            remote context.
        context_url: the context's URL; empty: it is the client's directory `context`.
        contexts: additional contexts by name, as the client writes them: `local:NAME`,
            `docker-image://NAME` or a URL. A name may end with `::PLATFORM`.
        shared_keys: keys that identify the `local:` contexts' directories across builds.
        directory_sessions: by directory, the id of another session that serves it. Bake uses
            these for directories shared by several targets.
        platforms: the target platforms; an empty string means this host's.
        is_check: only check the Dockerfile.
    """

    request: BuildRequest
    dockerfile: str
    dockerfile_directory: str
    context_url: str
    contexts: Mapping[str, str]
    shared_keys: Mapping[str, str]
    directory_sessions: Mapping[str, str]
    platforms: tuple[str, ...]
    is_check: bool

    def contexts_for(self, platform: str) -> dict[str, str]:
        """Return a platform's named contexts; InvalidArgument if one lacks that platform."""
        found, wanted = {}, parse_platform(platform)
        for key, value in sorted(self.contexts.items()):  # those with a platform come later
            name, _, only = key.partition("::")
            if not only or is_same(parse_platform(only), wanted):
                found[name] = value
        for name in {key.partition("::")[0] for key in self.contexts} - found.keys():
            raise InvalidArgument(f"the build context {name} was not built for {platform}")
        return found


def parse_options(attributes: Mapping[str, str], inputs: Mapping[str, Any]) -> Options:
    """Read the frontend's attributes.

    `inputs` are the results of other builds that contexts may name as `input:NAME`.

    Raises:
        InvalidArgument: a value is invalid.
        Unimplemented: an option is not supported.
    """
    build_args = _with_prefix(attributes, _BUILD_ARG)
    request = BuildRequest(
        build_args=build_args,
        labels=_with_prefix(attributes, _LABEL),
        always_remove=True,
        is_buildkit=True,
        epoch=parse_epoch(build_args.get("SOURCE_DATE_EPOCH", "")),
    )
    for name, value in attributes.items():
        if name.startswith((*_READ_ELSEWHERE, _FOR_PROVENANCE)) or name in _WITHOUT_EFFECT:
            continue
        if name not in _SETTERS:
            raise Unimplemented(f"the build option {name} is not supported")
        request = _SETTERS[name](request, value)
    url = attributes.get(attributes.get("contextkey", "context"), "")
    if "context" in inputs:  # as for a bake file at a URL
        url = remote_source_of(inputs["context"]).url
    return Options(
        request=request,
        dockerfile=attributes.get("filename") or "Dockerfile",
        dockerfile_directory=attributes.get("dockerfilekey", "" if url else "dockerfile"),
        context_url=url,
        contexts={
            name: _context(value, inputs)
            for name, value in _with_prefix(attributes, _CONTEXT).items()
        },
        shared_keys=_with_prefix(attributes, _SHARED_KEY),
        directory_sessions=_with_prefix(attributes, _SESSION),
        platforms=_platforms(attributes.get("platform", "")),
        is_check="requestid" in attributes,
    )


def _context(value: str, inputs: Mapping[str, Any]) -> str:
    """Return a named context's value, replacing `input:NAME` with that build's image."""
    if not value.startswith(_INPUT):
        return value
    definition = inputs.get(value.removeprefix(_INPUT))
    if definition is None:
        raise InvalidArgument(f"the client has not sent the build context {value}")
    return f"{IMAGE}{image_of(definition)}"


def _with_prefix(attributes: Mapping[str, str], prefix: str) -> dict[str, str]:
    return {
        name.removeprefix(prefix): value
        for name, value in attributes.items()
        if name.startswith(prefix)
    }


def _platforms(value: str) -> tuple[str, ...]:
    found = (str(parse_platform(platform)) for platform in value.split(",") if platform)
    return tuple(dict.fromkeys(found)) or ("",)


def _check_call(request: BuildRequest, value: str) -> BuildRequest:
    if value != "frontend.lint":
        name = value.removeprefix("frontend.")
        raise Unimplemented(f"--call={name} is not supported: use build or check")
    return request


def _check_index(request: BuildRequest, value: str) -> BuildRequest:
    if value not in ("", "false", "0"):
        raise Unimplemented(
            "BUILDKIT_MULTI_PLATFORM (multi-platform) is not supported: use --platform A,B"
        )
    return request


def _check_provenance(request: BuildRequest, value: str) -> BuildRequest:
    """Reject provenance attestations, except the clients' default `inline-only`."""
    if "inline-only=true" not in value.split(","):
        raise Unimplemented(
            "attestations (attest:provenance) are not supported: use --provenance=false"
        )
    return request


def _set_no_cache(request: BuildRequest, value: str) -> BuildRequest:
    """Disable the cache for the stages named in `value`, or for all if it is empty."""
    if value:
        return replace(request, uncached_stages=tuple(value.lower().split(",")))
    return replace(request, use_cache=False)


def _check_features(request: BuildRequest, value: str) -> BuildRequest:
    """Reject requests for Dockerfile frontend features that Shoal does not support."""
    for feature in value.split(","):
        name = feature.partition("+")[0].removeprefix(_FEATURE)
        if name and name not in _KNOWN_FEATURES:
            raise Unimplemented(f"the client needs {name}, which builds here do not have")
    return request


def _set_resolve_mode(request: BuildRequest, value: str) -> BuildRequest:
    return replace(request, pull=value == "pull")


def _set_network(request: BuildRequest, value: str) -> BuildRequest:
    mode = {"default": "", "sandbox": "", "host": "host", "none": "none"}.get(value)
    if mode is None:
        raise InvalidArgument(f"invalid network mode {value!r}: use default, host or none")
    return _with_host(request, network_mode=mode)


def _set_hosts(request: BuildRequest, value: str) -> BuildRequest:
    hosts = []
    for pair in value.split(","):
        name, _, address = pair.partition("=")
        if address == HOST_GATEWAY_ADDRESS:
            hosts.append(f"{name}:{HOST_GATEWAY}")
            continue
        try:
            hosts.append(f"{name}:{ip_address(address)}")
        except ValueError as error:
            raise InvalidArgument(f"invalid extra host {pair!r}: {error}") from error
    return _with_host(request, extra_hosts=tuple(hosts))


def _set_ulimits(request: BuildRequest, value: str) -> BuildRequest:
    limits = []
    for pair in value.split(","):
        name, _, numbers = pair.partition("=")
        soft, _, hard = numbers.partition(":")
        if parse_integer(soft) is None or parse_integer(hard or soft) is None:
            raise InvalidArgument(f"invalid ulimit {pair!r}: it must be NAME=SOFT[:HARD]")
        limits.append(Ulimit(name=name, soft=int(soft), hard=int(hard or soft)))
    return _with_host(request, ulimits=tuple(limits))


def _number(field: str) -> Callable[[BuildRequest, str], BuildRequest]:
    def set_number(request: BuildRequest, value: str) -> BuildRequest:
        try:
            return _with_host(request, **{field: int(value)})
        except ValueError as error:
            raise InvalidArgument(f"invalid {field}: {value!r} is not a number") from error

    return set_number


def _text(field: str) -> Callable[[BuildRequest, str], BuildRequest]:
    return lambda request, value: _with_host(request, **{field: value})


def _with_host(request: BuildRequest, **fields: Any) -> BuildRequest:
    return replace(request, host_config=replace(request.host_config, **fields))


_SETTERS: dict[str, Callable[[BuildRequest, str], BuildRequest]] = {
    "target": lambda request, value: replace(request, target=value),
    BUILD_GROUP: lambda request, value: replace(request, group=value[:_MAX_GROUP_LENGTH]),
    "requestid": _check_call,
    "no-cache": _set_no_cache,
    "frontend.caps": _check_features,
    "multi-platform": _check_index,
    "attest:provenance": _check_provenance,
    "image-resolve-mode": _set_resolve_mode,
    "force-network-mode": _set_network,
    "add-hosts": _set_hosts,
    "ulimit": _set_ulimits,
    "shm-size": _number("shm_size"),
    "memory": _number("memory"),
    "memswap": _number("memory_swap"),
    "cpushares": _number("cpu_shares"),
    "cpuperiod": _number("cpu_period"),
    "cpuquota": _number("cpu_quota"),
    "cpusetcpus": _text("cpuset_cpus"),
    "cpusetmems": _text("cpuset_mems"),
    "cgroup-parent": _text("cgroup_parent"),
}
