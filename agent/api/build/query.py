"""Parses the query and headers of `POST /build`."""

from collections.abc import Mapping

import msgspec

from agent.build.builder.request import BuildRequest
from agent.images.platforms import parse_platform
from shoal.common.engine_http.call import Call
from shoal.common.engine_http.callers import caller_is_limited
from shoal.model.container import HostConfig, Ulimit
from shoal.model.errors import InvalidArgument, Unimplemented
from shoal.model.formats.image_reference import parse_reference
from shoal.model.formats.json_names import fold_keys
from shoal.model.formats.registry_auth import RegistryAuth, decode_auths

BUILDKIT = "2"
_VERSIONS = ("", "1", BUILDKIT)


class BuildOutputOption(msgspec.Struct, frozen=True, rename="pascal"):
    """The exporter type and attributes of one `docker build --output` flag."""

    type: str = ""
    attrs: Mapping[str, str] | None = None


def parse_build_request(call: Call) -> BuildRequest:
    """Parse the query and headers of `POST /build` into a `BuildRequest`.

    Raises:
        InvalidArgument: a parameter is wrong; the error names it.
        Unimplemented: the build needs an unsupported feature.
    """
    _check(call)
    platform = call.text("platform") if call.version >= (1, 32) else ""
    if platform:
        parse_platform(platform)
    always_remove = call.flag("forcerm")
    return BuildRequest(
        confined=caller_is_limited(),
        tags=_tags(call),
        build_args=_json_parameter(call, "buildargs", dict[str, str | None]) or {},
        labels=_json_parameter(call, "labels", dict[str, str]) or {},
        target=call.text("target"),
        use_cache=not call.flag("nocache"),
        cache_from=_json_parameter(call, "cachefrom", tuple[str, ...]) or (),
        pull=call.flag("pull"),
        remove=always_remove or not call.text("rm") or call.flag("rm"),
        always_remove=always_remove,
        host_config=_host(call),
        platform=platform,
        auths=_auths(call.request.headers.get("X-Registry-Config", "")),
    )


def parse_outputs(call: Call) -> tuple[BuildOutputOption, ...]:
    """Return the build outputs; empty means this host's image store."""
    return _json_parameter(call, "outputs", tuple[BuildOutputOption, ...]) or ()


def _check(call: Call) -> None:
    version = call.text("version")
    if version not in _VERSIONS:
        raise InvalidArgument(
            f'invalid version "{version}": it must be 1 or 2', field="version"
        )
    if call.flag("squash"):
        raise Unimplemented("squash is not supported: end with a stage that copies the result")
    if version != BUILDKIT and call.text("outputs") not in ("", "null", "[]"):
        raise Unimplemented("outputs require BuildKit: use DOCKER_BUILDKIT=1, or version=2")
    if call.texts("securityopt"):
        raise InvalidArgument(
            "security options are not supported on linux", field="securityopt"
        )
    if call.text("isolation") not in ("", "default"):
        raise InvalidArgument(
            f'unsupported isolation: "{call.text("isolation")}"', field="isolation"
        )


def _tags(call: Call) -> tuple[str, ...]:
    found: dict[str, None] = {}
    for name in filter(None, call.texts("t")):
        reference = parse_reference(name)
        if reference.digest is not None:
            raise InvalidArgument("build tag cannot contain a digest", field="t")
        found[reference.tagged().full] = None
    return tuple(found)


def _host(call: Call) -> HostConfig:
    """Return the options of the containers that run the build's commands."""
    mode = call.text("networkmode")
    return HostConfig(
        memory=call.number("memory", 0),
        memory_swap=call.number("memswap", 0),
        cpu_shares=call.number("cpushares", 0),
        cpu_period=call.number("cpuperiod", 0),
        cpu_quota=call.number("cpuquota", 0),
        cpuset_cpus=call.text("cpusetcpus"),
        cpuset_mems=call.text("cpusetmems"),
        cgroup_parent=call.text("cgroupparent"),
        shm_size=call.number("shmsize", 0),
        ulimits=_json_parameter(call, "ulimits", tuple[Ulimit, ...]),
        extra_hosts=tuple(call.texts("extrahosts")) or None,
        network_mode="" if mode == "default" else mode,
    )


def _json_parameter[T](call: Call, name: str, kind: type[T]) -> T | None:
    """Parse a JSON parameter; None if it is missing."""
    text = call.text(name)
    if not text:
        return None
    try:
        return msgspec.convert(fold_keys(msgspec.json.decode(text), kind), kind | None)
    except msgspec.MsgspecError as error:
        raise InvalidArgument(f"invalid {name}: {error}", field=name) from error


def _auths(header: str) -> Mapping[str, RegistryAuth]:
    """Return credentials by registry; like Docker, ignore an invalid header."""
    try:
        return decode_auths(header)
    except InvalidArgument:
        return {}
