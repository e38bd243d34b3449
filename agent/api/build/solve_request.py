"""Translates `POST /build?version=2` into the request that buildx would send. Pure."""

import re
from collections.abc import Sequence
from typing import Any

from agent.api.build.query import BuildOutputOption
from agent.build.builder.request import BuildRequest
from agent.build.buildkit.options import HOST_GATEWAY_ADDRESS
from agent.build.buildkit.remote_sources import UPLOAD
from proto.buildkit import control_pb2
from shoal.model.validate.container_settings import HOST_GATEWAY

UPLOAD_REQUEST = "upload-request"
"""The `remote` value and build id prefix for a context uploaded in a separate request."""

_CLIENT_SESSION = "client-session"
_NAMED_OUTPUTS = ("moby", "image", "docker", "oci")


def solve_request(
    request: BuildRequest, dockerfile: str, remote: str, outputs: Sequence[BuildOutputOption]
) -> Any:
    """Build the `SolveRequest`, without ids, from the query's parameters."""
    host = request.host_config
    ulimits = (f"{ulimit.name}={ulimit.soft}:{ulimit.hard}" for ulimit in host.ulimits or ())
    contexts = {"": UPLOAD, UPLOAD_REQUEST: UPLOAD, _CLIENT_SESSION: ""}
    options = {
        "filename": "" if dockerfile == "." else dockerfile,
        "context": contexts.get(remote, remote),
        "target": request.target,
        "platform": request.platform,
        "image-resolve-mode": "pull" if request.pull else "",
        "force-network-mode": host.network_mode,
        "add-hosts": ",".join(map(_extra_host, host.extra_hosts or ())),
        "ulimit": ",".join(ulimits),
        "shm-size": host.shm_size,
        "memory": host.memory,
        "memswap": host.memory_swap,
        "cpushares": host.cpu_shares,
        "cpuperiod": host.cpu_period,
        "cpuquota": host.cpu_quota,
        "cpusetcpus": host.cpuset_cpus,
        "cpusetmems": host.cpuset_mems,
        "cgroup-parent": host.cgroup_parent,
    }
    arguments = request.build_args.items()
    caches = [
        control_pb2.CacheOptionsEntry(Type="registry", Attrs={"ref": name})
        for name in request.cache_from
    ]
    return control_pb2.SolveRequest(
        Frontend="dockerfile.v0",
        FrontendAttrs={
            **{name: str(value) for name, value in options.items() if value},
            **({} if request.use_cache else {"no-cache": ""}),
            **{f"build-arg:{name}": value for name, value in arguments if value is not None},
            **{f"label:{name}": value for name, value in request.labels.items()},
        },
        Entitlements=["network.host"] if host.network_mode == "host" else [],
        Exporters=[
            _exporter(output, request.tags)
            for output in outputs or (BuildOutputOption(type="moby"),)
            if output.type != "cacheonly"
        ],
        Cache=control_pb2.CacheOptions(Imports=caches),
    )


def _exporter(output: BuildOutputOption, tags: Sequence[str]) -> Any:
    names = {"name": ",".join(tags)} if tags and output.type in _NAMED_OUTPUTS else {}
    return control_pb2.Exporter(Type=output.type, Attrs={**(output.attrs or {}), **names})


def _extra_host(entry: str) -> str:
    name, address = (*re.split("[:=]", entry, maxsplit=1), "")[:2]
    return f"{name}={HOST_GATEWAY_ADDRESS if address == HOST_GATEWAY else address.strip('[]')}"
