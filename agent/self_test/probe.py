"""The image and the container of the self-test. The host's Python stands in for a registry."""

import io
import os
import sys
import tarfile
from collections.abc import AsyncIterator, Collection, Mapping
from pathlib import Path

import msgspec
from msgspec.structs import replace

from agent.engine.tasks.task_to_container import container_of
from agent.ingress.host_mounts import library_mounts
from agent.self_test import probe_program, steps
from agent.self_test.leftovers import LABELS
from shoal.common.linux.programs import NOBODY
from shoal.model.assignment import AssignedTask
from shoal.model.container import ContainerCreate, LogConfig, PortBinding
from shoal.model.ids import ServiceID, TaskID
from shoal.model.ingress.proxy_options import PROXY_OPTIONS
from shoal.model.spec.task import ContainerSpec

MEMORY_BYTES = 64 << 20
VISIBLE_FILES = ("new",)
_PORT = 80
_PROGRAM = "/probe_program.py"


class Report(msgspec.Struct, frozen=True):
    """The output of `probe_program`. `listen` and `resolve` are errors, or empty."""

    files: tuple[str, ...]
    label: str
    listen: str
    resolve: str


def layers() -> list[dict[str, bytes]]:
    """Return the files of two layers. The second one replaces a directory. Blocking."""
    directory = probe_program.DIRECTORY
    return [
        {_PROGRAM: Path(probe_program.__file__).read_bytes(), f"{directory}/old": b""},
        {f"{directory}/{name}": b"" for name in (".wh..wh..opq", *VISIBLE_FILES)},
    ]


async def archive_of(files: Mapping[str, bytes]) -> AsyncIterator[bytes]:
    packed = io.BytesIO()
    with tarfile.open(fileobj=packed, mode="w") as archive:
        for path, content in files.items():
            member = tarfile.TarInfo(path.lstrip("/"))
            member.size = len(content)
            archive.addfile(member, io.BytesIO(content))
    yield packed.getvalue()


def plain_request(spec: ContainerSpec, name: str) -> ContainerCreate:
    """Return a test container without a network and without logs."""
    task = AssignedTask(
        id=TaskID(""), service_id=ServiceID(""), service_name="", name=name, container=spec
    )
    request = container_of(task)
    host = replace(request.host_config, network_mode="none", log_config=LogConfig(type="none"))
    return replace(request, labels=LABELS, host_config=host)


def container_request(
    image: str, name: str, gateway: str, features: Collection[steps.HostCheck]
) -> ContainerCreate:
    """Return the container with these features. It has its network's `name`. Blocking."""
    spec = ContainerSpec()
    if steps.OPTIONS in features:
        spec = replace(PROXY_OPTIONS, user=f"{NOBODY}:{NOBODY}")
    python = os.path.realpath(sys.executable)
    prefix = os.path.realpath(sys.base_prefix)
    spec = replace(
        spec,
        image=image,
        command=(python, "-I", "-S", _PROGRAM, str(_PORT)),
        # With the dot, no search domain is tried, so no query leaves the host.
        args=(f"{name}.",) if steps.NETWORK in features else (),
        mounts=(*spec.mounts, *library_mounts(python, f"{prefix}/lib", "/etc/ld.so.cache")),
    )
    request = plain_request(spec, name)
    ports = {f"{_PORT}/tcp": (PortBinding(host_ip=gateway),)} if steps.PORT in features else {}
    host = replace(
        request.host_config,
        network_mode=name if steps.NETWORK in features else "none",
        port_bindings=ports,
        memory=MEMORY_BYTES if steps.MEMORY in features else 0,
    )
    exposed: dict[str, dict[str, object]] = {port: {} for port in ports}
    return replace(request, exposed_ports=exposed, host_config=host)
