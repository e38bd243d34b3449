"""Fetches remote build contexts, and lets clients read their files before a build.

buildx has the builder fetch a Dockerfile or bake file at a URL, and looks for a policy in every
remote context.
"""

import os
import stat
from pathlib import Path
from typing import Any

from msgspec.structs import replace

from agent.build.builder import context
from agent.build.builder.sources import http_sources
from agent.build.builder.sources.git_context import check_out, parse_repository
from agent.build.buildkit.client_session import ClientSession
from agent.build.buildkit.definitions import RemoteSource
from agent.runtime.oci.rootfs import open_inside
from proto.buildkit import filesync_pb2
from shoal.model.errors import InvalidArgument, NotFound, Unimplemented
from shoal.model.formats import go_file_mode

UPLOAD = "http://buildkit-session/"
"""The URL prefix of an archive on the client's standard input."""

POLICY_SUFFIX = ".rego"
NO_POLICIES = (
    "source policies (--policy, Dockerfile.rego) are not supported: use the host's policy.json"
)
_MAX_READ = 4 << 20


async def fetch_source(
    source: RemoteSource, target: Path, session: ClientSession, *, keeps_git: bool = False
) -> Path:
    """Download a remote source into `target`, and return the root of its files."""
    if source.url.startswith(UPLOAD):
        await context.receive_files(session.upload(source.url), target)
        return target
    if source.file_name:
        if "/" in source.file_name or not source.file_name.strip("."):
            raise InvalidArgument(f"invalid name for a download: {source.file_name!r}")
        name = await http_sources.download(source.url, target)
        (target / (name or "unnamed")).rename(target / source.file_name)
        return target
    repository = parse_repository(source.url)
    if repository is None:
        return await context.fetch_files(source.url, target)
    if keeps_git:
        repository = replace(repository, keeps_git_directory=True)
    return (await check_out(repository, target, session)).root


def stat_file(root: Path, path: str) -> Any:
    """Stat a regular file; raise NotFound with the text that clients expect. Blocking."""
    try:
        descriptor = open_inside(root, f"/{path}", os.O_PATH)
    except OSError as error:
        raise NotFound(f"{path}: no such file or directory") from error
    try:
        found = os.fstat(descriptor)
    finally:
        os.close(descriptor)
    if not stat.S_ISREG(found.st_mode):
        raise InvalidArgument(f"{path} is not a file")
    mode = go_file_mode.from_permissions(found.st_mode)
    return filesync_pb2.Stat(
        path=path, mode=mode, size=found.st_size, modTime=found.st_mtime_ns
    )


def read_file(root: Path, path: str, offset: int, length: int) -> bytes:
    """Read part of a file, or all of it if `length` is 0. Blocking."""
    size = stat_file(root, path).size
    if path.endswith(POLICY_SUFFIX):
        raise Unimplemented(NO_POLICIES)
    if offset < 0 or not 0 <= (length or size) <= _MAX_READ:
        raise InvalidArgument(f"clients can read up to {_MAX_READ} bytes of {path}")
    with open(open_inside(root, f"/{path}", os.O_RDONLY), "rb") as content:
        return os.pread(content.fileno(), length or size, offset)
