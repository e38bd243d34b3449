"""Creates the mounts of `RUN --mount`: stage and context files, caches, secrets, sockets.

Mounts never become part of the image. Secrets are in-memory files, or variables that are not
stored with the container. Paths in the context and in images are untrusted, so they are
resolved as in a chroot.
"""

import asyncio
import os
import posixpath
from collections.abc import AsyncIterator, Sequence
from contextlib import AsyncExitStack, asynccontextmanager
from functools import partial
from pathlib import Path

import msgspec

from agent.build.builder.build_client import BuildClient
from agent.build.builder.cache.mounts import CacheMounts
from agent.build.builder.copy_layers import copy_files
from agent.build.builder.copy_plan import Copy, CopyItem
from agent.build.builder.copy_step import BuildFiles
from agent.build.builder.mount_targets import with_real_targets
from agent.build.builder.sources import files as sources
from agent.build.builder.sources.source_reader import Origin
from agent.build.builder.ssh_socket import serve_ssh_socket
from agent.disk.secrets_and_configs import mount_memory
from agent.images.image import Image
from agent.runtime.oci import rootfs
from shoal.common.aio.uninterrupted import uninterrupted
from shoal.model.container import Mount, TmpfsOptions
from shoal.model.dockerfile.config_instructions import resolve_path
from shoal.model.dockerfile.run_options import RunMount, RunOptions
from shoal.model.errors import InvalidArgument, NotFound

_MAX_SECRET_SIZE = 500 << 10
_SECRET_MODE, _SOCKET_MODE, _CACHE_MODE = 0o400, 0o600, 0o755
_SSH_SOCKET = "/run/buildkit/ssh_agent."
_SSH_VARIABLE = "SSH_AUTH_SOCK"
_MOUNTABLE = ("bind", "cache")
_IN_MEMORY = ("secret", "ssh")


class CommandMounts(msgspec.Struct, frozen=True, kw_only=True):
    """The mounts and variables for the container of a RUN.

    Attributes:
        secret_env: variables that must not be stored.
        env: other variables; those of the stage take precedence.
    """

    mounts: tuple[Mount, ...] = ()
    secret_env: tuple[str, ...] = ()
    env: tuple[str, ...] = ()


class _OpenMount(msgspec.Struct, frozen=True, kw_only=True):
    """A `RUN --mount` with the tree and the digest of its source files, if it has any."""

    mount: RunMount
    origin: Origin | None = None
    digest: str = ""


class RunMounts:
    """Resolves the `RUN --mount` options of one build.

    Args:
        files: access to the files of the context, stages and images.
        caches: the cache mounts of this host.
        client: provides the secrets and SSH agents.
        namespace: separates the caches of builds that must not share them.
    """

    def __init__(
        self, files: BuildFiles, caches: CacheMounts, client: BuildClient, namespace: str
    ) -> None:
        self._files = files
        self._caches = caches
        self._client = client
        self._namespace = namespace

    @asynccontextmanager
    async def open(self, options: RunOptions) -> AsyncIterator[OpenMounts]:
        """Resolve the mounts' sources, which is enough for a build cache lookup."""
        async with AsyncExitStack() as stack:
            found = [await self._open(mount, stack) for mount in options.mounts]
            yield OpenMounts(found, self._files, self._caches, self._client, self._namespace)

    async def _open(self, mount: RunMount, stack: AsyncExitStack) -> _OpenMount:
        if mount.type not in _MOUNTABLE or (mount.type == "cache" and not mount.origin):
            return _OpenMount(mount=mount)
        mounting = (
            self._files.mount_origin(mount.origin)
            if mount.origin
            else self._files.mount_context(mount.source)
        )
        origin = await stack.enter_async_context(mounting)
        digest = sources.combined_digest([await self._find_source(mount, origin)])
        return _OpenMount(mount=mount, origin=origin, digest=digest)

    async def _find_source(self, mount: RunMount, origin: Origin) -> sources.Source:
        if mount.origin and not mount.source:  # its layers identify a whole image
            return sources.Source(path="", kind="dir", digest=origin.version, entries=())
        try:
            return await _read_source(self._files, origin, mount.source)
        except (InvalidArgument, NotFound) as error:
            where = f"in {mount.origin}" if mount.origin else "in the build context"
            raise InvalidArgument(f"cannot mount /{mount.source} {where}: {error}") from error


class OpenMounts:
    """The mounts of one RUN, with their sources resolved.

    Attributes:
        digests: digests of the mounted files and cache seeds; part of the step's cache key.
    """

    def __init__(
        self,
        mounts: Sequence[_OpenMount],
        files: BuildFiles,
        caches: CacheMounts,
        client: BuildClient,
        namespace: str,
    ) -> None:
        self.digests = tuple(opened.digest for opened in mounts if opened.digest)
        self._mounts = mounts
        self._files = files
        self._caches = caches
        self._client = client
        self._namespace = namespace

    @asynccontextmanager
    async def make(self, image: Image, working_dir: str) -> AsyncIterator[CommandMounts]:
        """Create all mounts for a command in an image, and remove them after the block.

        Raises:
            InvalidArgument: the client lacks a required secret or SSH agent.
        """
        if not self._mounts:
            yield CommandMounts()
            return
        async with AsyncExitStack() as stack:
            memory = self._files.new_directory()
            if any(opened.mount.type in _IN_MEMORY for opened in self._mounts):
                stack.push_async_callback(_unmount, memory)
                await uninterrupted(asyncio.to_thread(mount_memory, memory, executable=True))
            made = _Made(stack, memory, working_dir)
            # All builds lock caches in the same order, to avoid deadlocks.
            caches = [opened for opened in self._mounts if opened.mount.type == "cache"]
            for cache in sorted(caches, key=self._cache_key):
                await self._mount_cache(cache, made)
            for opened in self._mounts:
                await self._make(opened, made)
            result = made.result()
            async with self._files.mount_image(image) as mounted:
                mounts = await asyncio.to_thread(with_real_targets, mounted.root, result.mounts)
            yield msgspec.structs.replace(result, mounts=mounts)

    async def _make(self, opened: _OpenMount, made: _Made) -> None:
        mount = opened.mount
        if mount.type == "bind" and opened.origin is not None:
            mountpoint = self._files.new_directory()
            made.stack.push_async_callback(_unmount, mountpoint)
            await uninterrupted(
                asyncio.to_thread(
                    rootfs.bind_inside, opened.origin.root, f"/{mount.source}", mountpoint
                )
            )
            made.bind(mount, mountpoint)
        elif mount.type == "tmpfs":
            made.add_tmpfs(mount)
        elif mount.type == "secret":
            await self._provide_secret(mount, made)
        elif mount.type == "ssh":
            await self._forward_agent(mount, made)

    def _cache_key(self, opened: _OpenMount) -> str:
        """Return a cache mount's key, which includes its source and owner."""
        mount = opened.mount
        owner = (mount.mode, mount.uid, mount.gid)
        parts = (self._namespace, mount.id, opened.digest, *map(str, owner))
        return msgspec.json.encode(parts).decode()

    async def _mount_cache(self, opened: _OpenMount, made: _Made) -> None:
        mount, key = opened.mount, self._cache_key(opened)
        if key not in made.caches:  # a command may mount the same cache twice
            description = f"cached mount {mount.target}"
            if mount.id != posixpath.normpath(mount.target):
                description += f' with id "{mount.id}"'
            fill = partial(_fill_cache, self._files, opened)
            using = self._caches.use(key, description, mount.sharing, fill)
            made.caches[key] = await made.stack.enter_async_context(using)
        made.bind(mount, made.caches[key])

    async def _provide_secret(self, mount: RunMount, made: _Made) -> None:
        try:
            value = await self._client.secret(mount.id)
        except NotFound as error:
            if not mount.required:
                return
            raise InvalidArgument(
                f"the client has no secret {mount.id}, which is required: use --secret"
                f" id={mount.id}"
            ) from error
        if len(value) > _MAX_SECRET_SIZE:
            raise InvalidArgument(
                f"the secret {mount.id} is larger than {_MAX_SECRET_SIZE >> 10} KiB"
            )
        if mount.env:
            made.secret_env.append(f"{mount.env}={_text(mount, value)}")
        if mount.target:
            file = made.new_file()
            await asyncio.to_thread(file.write_bytes, value)
            await asyncio.to_thread(_set_owner, file, mount, _SECRET_MODE)
            made.bind(mount, file)

    async def _forward_agent(self, mount: RunMount, made: _Made) -> None:
        try:
            await self._client.check_ssh_agent(mount.id)
        except NotFound as error:
            if not mount.required:
                return
            raise InvalidArgument(
                f"the client forwards no SSH agent {mount.id}, which is required: use --ssh"
                f" {mount.id}"
            ) from error
        path = made.new_file()
        await made.stack.enter_async_context(serve_ssh_socket(self._client, mount.id, path))
        await asyncio.to_thread(_set_owner, path, mount, _SOCKET_MODE)
        made.add_agent(mount, path)


class _Made:
    """Collects the mounts and variables of one RUN; closing `stack` unmounts them."""

    def __init__(self, stack: AsyncExitStack, memory: Path, working_dir: str) -> None:
        self.stack = stack
        self.caches: dict[str, Path] = {}
        self.secret_env: list[str] = []
        self._memory = memory
        self._working_dir = working_dir
        self._mounts: list[Mount] = []
        self._env: list[str] = []
        self._files = 0
        self._agents = 0

    def result(self) -> CommandMounts:
        return CommandMounts(
            mounts=tuple(self._mounts), secret_env=tuple(self.secret_env), env=tuple(self._env)
        )

    def new_file(self) -> Path:
        """Return a new file path on a tmpfs, so the content never reaches a disk."""
        self._files += 1
        return self._memory / str(self._files)

    def bind(self, mount: RunMount, source: Path) -> None:
        """Add a bind mount of a host file or directory."""
        target = self._target(mount.target)
        self._mounts.append(
            Mount(type="bind", source=str(source), target=target, read_only=mount.read_only)
        )

    def add_tmpfs(self, mount: RunMount) -> None:
        options = TmpfsOptions(size_bytes=mount.size, options=(("exec",),))
        self._mounts.append(
            Mount(
                type="tmpfs",
                target=self._target(mount.target),
                read_only=mount.read_only,
                tmpfs_options=options,
            )
        )

    def add_agent(self, mount: RunMount, socket: Path) -> None:
        """Add an SSH agent socket; `SSH_AUTH_SOCK` points to the first one."""
        target = mount.target or f"{_SSH_SOCKET}{self._agents}"
        if not self._agents:
            self._env.append(f"{_SSH_VARIABLE}={self._target(target)}")
        self._agents += 1
        self.bind(msgspec.structs.replace(mount, target=target), socket)

    def _target(self, wanted: str) -> str:
        """Return the absolute path; a relative one is resolved against the WORKDIR."""
        full = resolve_path(self._working_dir, wanted)
        if full == "/":
            raise InvalidArgument(f'invalid mount target "{wanted}": it is the root directory')
        return full


async def _read_source(files: BuildFiles, origin: Origin, path: str) -> sources.Source:
    [source] = await files.reader.find(
        origin, lambda root, known: [sources.find_path(root, path, known=known)]
    )
    return source


async def _fill_cache(files: BuildFiles, opened: _OpenMount, directory: Path) -> None:
    """Copy a cache's initial files, and set its owner and mode."""
    if opened.origin is not None:
        source = await _read_source(files, opened.origin, opened.mount.source)
        if source.kind != "dir":
            raise InvalidArgument(f"/{source.path} is not a directory: it cannot be a cache")
        item = CopyItem(root=opened.origin.root, source=source, destination="/")
        await copy_files(directory, Copy(items=[item]))
    await asyncio.to_thread(_set_owner, directory, opened.mount, _CACHE_MODE)


def _set_owner(path: Path, mount: RunMount, default_mode: int) -> None:
    os.chown(path, mount.uid or 0, mount.gid or 0)
    path.chmod(default_mode if mount.mode is None else mount.mode)


def _text(mount: RunMount, value: bytes) -> str:
    """Decode a secret for use as a variable. The error never includes its content."""
    try:
        text = value.decode()
    except UnicodeDecodeError:
        text = "\0"
    if "\0" in text:
        raise InvalidArgument(
            f"the secret {mount.id} is not text, so it cannot be a variable: use a target"
        )
    return text


async def _unmount(mountpoint: Path) -> None:
    await uninterrupted(asyncio.to_thread(rootfs.unmount_subpath, mountpoint))
