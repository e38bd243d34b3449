"""A node's identity: its private key, its certificate and the root certificates it trusts.

`IdentityStore` keeps them in one directory as `node.key` (mode 0600), `node.crt` (certificate
and chain) and `ca.crt` (roots); `CurrentIdentity` is the copy in use, replaced at each renewal.
`tls` turns an identity into TLS contexts; `join_client` and `certificate_renewal` obtain new
ones.
"""

import asyncio
import fcntl
import os
import shutil
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from datetime import datetime
from pathlib import Path
from typing import override

from cryptography import x509
from msgspec import Struct
from msgspec.structs import replace

from shoal.common.linux.checked_reads import delete_damaged, spare_of
from shoal.common.linux.synced_files import sync_directory, write_synced
from shoal.common.pki.certificates import (
    Role,
    find_root,
    load_chain,
    load_key,
    peer_of,
    public_key_bytes,
    trust_fingerprint,
)
from shoal.model.errors import Internal, InvalidArgument, NotFound, Unauthenticated
from shoal.model.ids import ClusterID, NodeID

KEY_FILE = "node.key"
CERTIFICATE_FILE = "node.crt"
ROOTS_FILE = "ca.crt"
_STAGED = ".identity-staged"
_READY = ".identity-ready"


class Identity(Struct, frozen=True, kw_only=True):
    """A node's ID, role, certificate and private key. Create it with `identity_of`."""

    node_id: NodeID
    role: Role
    cluster_id: ClusterID
    key_pem: bytes
    certificate_pem: bytes
    roots_pem: bytes
    not_before: datetime
    not_after: datetime
    trust: str = ""
    """Fingerprint of its issuer and its roots (`certificates.trust_fingerprint`)."""

    @override
    def __repr__(self) -> str:
        """Omit the private key, because identities are written to logs."""
        return (
            f"Identity({self.node_id!r}, {self.role.value!r}, {self.cluster_id!r}, "
            f"not_after={self.not_after.isoformat()!r})"
        )


def identity_of(*, key_pem: bytes, certificate_pem: bytes, roots_pem: bytes) -> Identity:
    """Create an identity from its three parts, after checking that they belong together.

    Dates are not checked: an expired identity can still be loaded, and TLS refuses it.

    Raises:
        InvalidArgument: a part cannot be read, or the key is not that of the certificate.
        Unauthenticated: no root signed the certificate, or it is not a node's.
    """
    chain = load_chain(certificate_pem, what="node certificate")
    roots = load_chain(roots_pem, what="root certificate")
    certificate = chain[0]
    if public_key_bytes(certificate.public_key()) != public_key_bytes(
        load_key(key_pem).public_key()
    ):
        raise InvalidArgument("the node certificate was issued for another key than the node's")
    issuer = find_root(chain, roots)
    if issuer is None:
        raise Unauthenticated(
            "the node certificate is not signed by a root certificate of this cluster"
        )
    described = _identity_from(certificate, key_pem, certificate_pem, roots_pem)
    return replace(described, trust=trust_fingerprint(issuer, roots))


def _identity_from(
    certificate: x509.Certificate, key_pem: bytes, certificate_pem: bytes, roots_pem: bytes
) -> Identity:
    peer = peer_of(certificate)
    return Identity(
        node_id=peer.node_id,
        role=peer.role,
        cluster_id=peer.cluster_id,
        key_pem=key_pem,
        certificate_pem=certificate_pem,
        roots_pem=roots_pem,
        not_before=certificate.not_valid_before_utc,
        not_after=certificate.not_valid_after_utc,
    )


class IdentityStore:
    """Stores a node's key and certificates in a directory, and replaces them atomically.

    Three files cannot be renamed in one step. So `save` writes a complete new set to a
    directory and commits it by renaming that directory. If a crash interrupts the moving of the
    files after that, the next load or save finishes it.
    """

    def __init__(self, directory: Path) -> None:
        self._directory = directory

    @property
    def directory(self) -> Path:
        return self._directory

    def load(self) -> Identity:
        """Return the identity on disk; NotFound if there is none, Internal if it is damaged."""
        try:
            return self._load()
        except Internal:
            # Another process may have been moving files of a commit; the second attempt
            # finishes that.
            return self._load()

    def _load(self) -> Identity:
        self._finish_commit()
        try:
            return identity_of(
                key_pem=(self._directory / KEY_FILE).read_bytes(),
                certificate_pem=(self._directory / CERTIFICATE_FILE).read_bytes(),
                roots_pem=(self._directory / ROOTS_FILE).read_bytes(),
            )
        except FileNotFoundError as error:
            raise NotFound(
                f"no node identity in {self._directory}: this node is not part of a cluster"
            ) from error
        except OSError as error:
            raise Internal(f"the identity in {self._directory}: {error.strerror}") from error
        except (InvalidArgument, Unauthenticated) as error:
            raise Internal(f"the identity in {self._directory} is damaged: {error}") from error

    def save(self, identity: Identity) -> None:
        """Replace the identity on disk; it is durable when this returns."""
        try:
            self._directory.mkdir(mode=0o700, parents=True, exist_ok=True)
            with self._exclusive():
                self._save(identity)
        except OSError as error:
            raise Internal(
                f"cannot save the identity in {self._directory}: {error.strerror}"
            ) from error

    def remove(self) -> None:
        """Delete the identity; no error if there is none, so that a node can leave twice."""
        for name in (_STAGED, _READY):
            shutil.rmtree(self._directory / name, ignore_errors=True)
        delete_damaged(spare_of(self._directory / KEY_FILE))
        for name in (KEY_FILE, CERTIFICATE_FILE, ROOTS_FILE):
            delete_damaged(self._directory / name)

    @contextmanager
    def _exclusive(self) -> Iterator[None]:
        """Hold a file lock, so only one process or thread saves at a time."""
        directory = os.open(self._directory, os.O_RDONLY | os.O_DIRECTORY | os.O_CLOEXEC)
        try:
            fcntl.flock(directory, fcntl.LOCK_EX)
            yield
        finally:
            os.close(directory)

    def _save(self, identity: Identity) -> None:
        self._finish_commit()
        staged = self._directory / _STAGED
        shutil.rmtree(staged, ignore_errors=True)
        staged.mkdir(mode=0o700)
        write_synced(staged / KEY_FILE, identity.key_pem, 0o600)
        write_synced(staged / CERTIFICATE_FILE, identity.certificate_pem, 0o644)
        write_synced(staged / ROOTS_FILE, identity.roots_pem, 0o644)
        sync_directory(staged)
        delete_damaged(spare_of(self._directory / KEY_FILE))  # it may have another role
        staged.rename(self._directory / _READY)
        sync_directory(self._directory)
        self._finish_commit()

    def _finish_commit(self) -> None:
        ready = self._directory / _READY
        if not ready.is_dir():
            return
        for name in (KEY_FILE, ROOTS_FILE, CERTIFICATE_FILE):
            with suppress(FileNotFoundError):  # moved before a crash, or by another process
                (ready / name).replace(self._directory / name)
        sync_directory(self._directory)
        with suppress(FileNotFoundError):
            ready.rmdir()


class CurrentIdentity:
    """The identity in use, replaced at each renewal.

    Servers read it at each handshake, so a new one takes effect at once. Clients with open
    connections wait for `changed` and connect again. `get` may be called from any thread
    (gRPC's handshakes do), `replace` only on the event loop. `first` is the one that the
    process began with.
    """

    def __init__(self, identity: Identity) -> None:
        self.first = self._identity = identity
        self._replaced = asyncio.Event()

    def get(self) -> Identity:
        return self._identity

    def replace(self, identity: Identity) -> None:
        """Switch to a renewed identity; InvalidArgument if it is another node's."""
        self.check_same_node(identity)
        self._identity = identity
        self._replaced.set()
        self._replaced = asyncio.Event()

    def check_same_node(self, identity: Identity) -> None:
        """Raise InvalidArgument if the identity is for another node or cluster."""
        known = self._identity
        if (identity.node_id, identity.cluster_id) != (known.node_id, known.cluster_id):
            raise InvalidArgument(
                f"the new certificate is for node {identity.node_id} of cluster "
                f"{identity.cluster_id}; this is node {known.node_id} of {known.cluster_id}"
            )

    async def changed(self, seen: Identity) -> Identity:
        """Wait until the identity differs from `seen`, and return it."""
        while self._identity is seen:
            await self._replaced.wait()
        return self._identity
