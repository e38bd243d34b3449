"""The docker CLI's configuration in `~/.docker`: contexts, proxies and logins."""

import base64
import errno
import fcntl
import hashlib
import os
import shlex
from collections.abc import Mapping
from contextlib import suppress
from pathlib import Path
from typing import Any, Self, TypeVar

import msgspec
from msgspec import Struct

from shoal.common.linux.synced_files import remove_file, replace_file, staged_file
from shoal.common.outbound.credential_helper_client import (
    ask_helper,
    server_of,
    store_in_helper,
)
from shoal.common.outbound.credential_helpers import helper_for
from shoal.model.errors import FailedPrecondition, InvalidArgument, NotFound
from shoal.model.formats.json_names import fold_keys
from shoal.model.formats.registry_auth import RegistryAuth, registry_of
from shoal.model.formats.utf8 import decode_file

T = TypeVar("T")


class _Login(RegistryAuth, frozen=True, kw_only=True):
    auth: str = ""


class _Proxies(Struct, frozen=True, rename="camel"):
    http_proxy: str = ""
    https_proxy: str = ""
    ftp_proxy: str = ""
    no_proxy: str = ""
    all_proxy: str = ""


class _ConfigFile(Struct, frozen=True, rename="camel"):
    auths: dict[str, _Login] = {}
    creds_store: str = ""
    cred_helpers: dict[str, str] = {}
    current_context: str = ""
    proxies: dict[str, _Proxies] = {}


class _ContextEndpoint(Struct, frozen=True):
    host: str = ""
    skip_verify: bool = msgspec.field(name="SkipTLSVerify", default=False)


class _ContextFile(Struct, frozen=True):
    endpoints: dict[str, _ContextEndpoint] = {}


class Context(Struct, frozen=True, kw_only=True):
    """An endpoint saved by `docker context create`."""

    host: str
    certificates: Path
    skip_verify: bool


class DockerConfig:
    """The user's Docker configuration directory. A missing one counts as empty."""

    def __init__(self, directory: Path) -> None:
        self.directory = directory
        self._path = directory / "config.json"
        self._file = _read(self._path, _ConfigFile)
        self.current_context = self._file.current_context

    @classmethod
    def load(cls, environment: Mapping[str, str]) -> Self:
        return cls(Path(environment.get("DOCKER_CONFIG") or Path.home() / ".docker"))

    @property
    def may_have_logins(self) -> bool:
        return bool(self._file.auths or self._file.creds_store or self._file.cred_helpers)

    def context(self, name: str) -> Context:
        contexts = self.directory / "contexts"
        key = hashlib.sha256(name.encode(errors="surrogateescape")).hexdigest()
        endpoints = _read(contexts / "meta" / key / "meta.json", _ContextFile).endpoints
        if "docker" not in endpoints:
            raise NotFound(f"context {name!r} is not in {contexts}: see docker context ls")
        return Context(
            host=endpoints["docker"].host,
            certificates=contexts / "tls" / key / "docker",
            skip_verify=endpoints["docker"].skip_verify,
        )

    def proxy_variables(self, host: str) -> dict[str, str]:
        """Return `http_proxy`, `HTTP_PROXY` and the like for builds on the host at this URL."""
        proxies = self._file.proxies
        given = msgspec.structs.asdict(proxies.get(host, proxies.get("default", _Proxies())))
        return {name: url for key, url in given.items() if url for name in (key, key.upper())}

    async def credentials(self, address: str) -> RegistryAuth | None:
        """Return the `docker login` credentials for a registry name or URL."""
        registry = registry_of(address).lower()
        if helper := self._helper_for(registry):
            return await ask_helper(helper, registry, named_by=str(self._path))
        # As for Docker, the entry that a login writes comes before other spellings.
        own = server_of(registry)
        for key, login in sorted(self._file.auths.items(), key=lambda entry: entry[0] != own):
            if registry_of(key).lower() == registry:
                auth = self._decode(key, login)
                if auth.has_credentials:
                    return auth
        return None

    async def store(self, registry: str, username: str, password: str) -> str:
        """Store a login where `docker login` would, and return the name of that place."""
        if helper := self._helper_for(registry):
            await store_in_helper(helper, registry, username, password, str(self._path))
            return helper
        login = {"auth": base64.b64encode(f"{username}:{password}".encode()).decode()}
        try:
            _put_login(self._path.resolve(), server_of(registry), login)
        except OSError as error:
            raise FailedPrecondition(
                f"cannot write {self._path}: {error.strerror}. Set DOCKER_CONFIG to a directory"
                " that you can write to"
            ) from error
        return f"{self._path}, without encryption"

    def _helper_for(self, registry: str) -> str:
        helpers = {"default": self._file.creds_store, **self._file.cred_helpers}
        return helper_for(registry, helpers)

    def _decode(self, registry: str, login: _Login) -> RegistryAuth:
        username, password = login.username, login.password
        if login.auth:
            try:
                username, password = base64.b64decode(login.auth).decode().split(":", 1)
            except ValueError:  # the error may quote the password
                raise InvalidArgument(
                    f"{self._path}: auth of {registry} is not USER:PASSWORD in base64:"
                    f" run shoal registry login {shlex.quote(registry)} --username USER"
                ) from None
        return RegistryAuth(
            username=username,
            password=password,
            identity_token=login.identity_token,
            registry_token=login.registry_token,
        )


def _put_login(file: Path, server: str, login: Mapping[str, str]) -> None:
    """Replace one entry of the file. Its other content stays, and so does its owner."""
    if file.exists() and not file.is_file():
        raise OSError(errno.EINVAL, "it is not a regular file")
    # With sudo, files of root would lock the user out of their own configuration.
    nearest = next(path for path in (file, *file.parents) if path.exists())
    found = nearest.stat()
    owner = (found.st_uid, found.st_gid) if os.geteuid() == 0 != found.st_uid else None
    file.parent.mkdir(mode=0o700, parents=True, exist_ok=True)
    if owner is not None and nearest not in (file, file.parent):
        os.chown(file.parent, *owner)
    lock = os.open(file.parent, os.O_RDONLY | os.O_DIRECTORY)
    try:
        with suppress(OSError):  # NFS cannot lock a directory
            fcntl.flock(lock, fcntl.LOCK_EX)
        document: dict[str, Any] = _read(file, dict)
        key = next((key for key in reversed(document) if key.lower() == "auths"), "auths")
        document[key] = {**(document.get(key) or {}), server: login}
        content = msgspec.json.format(msgspec.json.encode(document)) + b"\n"
        remove_file(staged_file(file))  # a leftover may be readable for others
        replace_file(file, content, owner=owner)
    finally:
        os.close(lock)


def _read(path: Path, kind: type[T]) -> T:
    try:
        text = decode_file(path.read_bytes(), str(path))
        return msgspec.convert(fold_keys(msgspec.json.decode(text.strip() or "{}"), kind), kind)
    except FileNotFoundError:
        return kind()
    except OSError as error:
        raise InvalidArgument(f"cannot read {path}: {error.strerror}") from error
    except (msgspec.MsgspecError, RecursionError) as error:
        raise InvalidArgument(f"{path}: {error}") from error
