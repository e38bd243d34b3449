"""The docker CLI's configuration in `~/.docker`: contexts, proxies and logins."""

import base64
import errno
import fcntl
import hashlib
import os
import shlex
import sys
from collections.abc import Mapping
from contextlib import suppress
from functools import lru_cache
from pathlib import Path
from typing import Any, Self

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

AUTH_CONFIG = "DOCKER_AUTH_CONFIG"


class _Login(RegistryAuth, frozen=True, kw_only=True):
    auth: str = ""

    def decoded(self) -> RegistryAuth:
        """Raise `ValueError` if `auth` is not USER:PASSWORD in base64."""
        username, password = self.username, self.password
        if self.auth:
            username, password = base64.b64decode(self.auth).decode().split(":", 1)
        return RegistryAuth(
            username=username,
            password=password,
            identity_token=self.identity_token,
            registry_token=self.registry_token,
        )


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

    def __init__(self, directory: Path, auth_config: str = "") -> None:
        """`auth_config`: the value of `DOCKER_AUTH_CONFIG`."""
        self.directory = directory
        self._auth_config = auth_config
        self._path = directory / "config.json"
        self._file = _read(self._path, _ConfigFile)
        self.current_context = self._file.current_context

    @classmethod
    def load(cls, environment: Mapping[str, str]) -> Self:
        directory = Path(environment.get("DOCKER_CONFIG") or Path.home() / ".docker")
        return cls(directory, environment.get(AUTH_CONFIG, ""))

    @property
    def may_have_logins(self) -> bool:
        file = self._file
        return bool(self._auth_config or file.auths or file.creds_store or file.cred_helpers)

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
        if auth := self.login_from_variable(registry):
            return auth
        if helper := self._helper_for(registry):
            return await ask_helper(helper, registry, named_by=str(self._path))
        for key, login in _entries_for(registry, self._file.auths):
            try:
                auth = login.decoded()
            except ValueError:  # the error may quote the password
                raise InvalidArgument(
                    f"{self._path}: auth of {key} is not USER:PASSWORD in base64:"
                    f" run shoal registry login {shlex.quote(key)} --username USER"
                ) from None
            if auth.has_credentials:
                return auth
        return None

    def login_from_variable(self, registry: str) -> RegistryAuth | None:
        """Return the login in `DOCKER_AUTH_CONFIG`, which comes before stored ones."""
        entries = _entries_for(registry, _variable_logins(self._auth_config))
        return next((auth for _, auth in entries if auth.has_credentials), None)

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


def _entries_for[T](registry: str, auths: Mapping[str, T]) -> list[tuple[str, T]]:
    """As for Docker, the entry that a login writes comes before other spellings."""
    own = server_of(registry)
    entries = (entry for entry in auths.items() if registry_of(entry[0]).lower() == registry)
    return sorted(entries, key=lambda entry: entry[0] != own)


@lru_cache(maxsize=1)  # so a command warns once
def _variable_logins(text: str) -> Mapping[str, RegistryAuth]:
    """Like Docker, ignore a value that cannot be read, and the helpers that it names."""
    try:
        document = fold_keys(msgspec.json.decode(text.strip() or "{}"), _ConfigFile)
        auths = msgspec.convert(document, _ConfigFile).auths
        return {key: login.decoded() for key, login in auths.items()}
    except msgspec.MsgspecError, ValueError, RecursionError:  # it may quote the password
        print(
            f"warning: {AUTH_CONFIG} is ignored, because it does not have the form"
            ' {"auths": {"REGISTRY": {"auth": "USER:PASSWORD in base64"}}}',
            file=sys.stderr,
        )
        return {}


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


def _read[T](path: Path, kind: type[T]) -> T:
    try:
        text = decode_file(path.read_bytes(), str(path))
        return msgspec.convert(fold_keys(msgspec.json.decode(text.strip() or "{}"), kind), kind)
    except FileNotFoundError:
        return kind()
    except OSError as error:
        raise InvalidArgument(f"cannot read {path}: {error.strerror}") from error
    except (msgspec.MsgspecError, RecursionError) as error:
        raise InvalidArgument(f"{path}: {error}") from error
