"""Images that require an OpenPGP "simple signing" signature."""

from collections.abc import AsyncIterator, Callable, Iterator
from pathlib import Path

import pytest
from aiohttp import web
from aiohttp.test_utils import TestServer

from agent.images.on_disk.settings import ImageSettings
from agent.images.registry.endpoints import RegistrySettings
from agent.images.store import ImageStore
from agent.images.trust.lookaside import find_base
from shoal.common.clock import SystemClock
from shoal.model.errors import InvalidArgument, PermissionDenied
from shoal.model.formats.image_reference import parse_reference
from tests.integration.images.signing import GpgSigner, write_policy
from tests.integration.images.small_registry import Registry
from tests.unit.agent.images.crafting import entry, oci_image, sha, tar

pytestmark = pytest.mark.root

MANIFEST, BLOBS = oci_image(tar(entry("f", b"hello")))
DIGEST = sha(MANIFEST)


@pytest.fixture
async def host() -> AsyncIterator[str]:
    registry = Registry()
    registry.blobs = dict(BLOBS)
    registry.put("1", MANIFEST)
    async with registry.serving() as address:
        yield address


@pytest.fixture
def signer(tmp_path: Path) -> Iterator[GpgSigner]:
    made = GpgSigner(tmp_path / "gpg")
    yield made
    made.close()


@pytest.fixture
def lookaside(tmp_path: Path) -> Path:
    """The lookaside directory that `registries.d` sets for all registries."""
    configure(tmp_path, f"default-docker:\n  lookaside: file://{tmp_path}/lookaside\n")
    return tmp_path / "lookaside"


def configure(tmp_path: Path, text: str, name: str = "default.yaml") -> None:
    (tmp_path / "registries.d").mkdir(exist_ok=True)
    (tmp_path / "registries.d" / name).write_text(text)


@pytest.fixture
async def store(tmp_path: Path, lookaside: Path, signer: GpgSigner) -> ImageStore:
    """A store whose policy requires a signature by the signer."""
    write_policy(tmp_path / "policy.json", default=signer.rule())
    settings = ImageSettings(
        platform="linux/amd64",
        policy=str(tmp_path / "policy.json"),
        registries=RegistrySettings(lookaside=str(tmp_path / "registries.d")),
    )
    store = ImageStore(tmp_path / "images", SystemClock(), settings)
    await store.open()
    return store


async def test_pull_requires_a_signature_for_the_same_name(
    store: ImageStore, host: str, lookaside: Path, signer: GpgSigner
) -> None:
    with pytest.raises(
        PermissionDenied, match="needs a signature by GPG, and the image has no"
    ):
        await store.pull(f"{host}/team/x:1")
    signer.sign(lookaside, DIGEST, f"{host}/team/x:2")
    with pytest.raises(PermissionDenied, match=f"is for the name {host}/team/x:2"):
        await store.pull(f"{host}/team/x:1")
    signer.sign(lookaside, DIGEST, f"{host}/team/x:1")
    await store.pull(f"{host}/team/x:1")
    await store.trust.check(f"{host}/team/x:1")


async def test_signatures_are_fetched_from_a_web_server(
    store: ImageStore, host: str, lookaside: Path, signer: GpgSigner, tmp_path: Path
) -> None:
    signer.sign(lookaside, DIGEST, f"{host}/x:1")
    app = web.Application()
    app.router.add_static("/signatures", lookaside)
    async with TestServer(app, host="127.0.0.1") as server:
        url = f"http://127.0.0.1:{server.port}/signatures"
        configure(tmp_path, f"docker:\n  {host}:\n    sigstore: {url}\n", "one.yaml")
        await store.pull(f"{host}/x:1")
    with pytest.raises(PermissionDenied, match=r"Its signatures cannot be read: .* refused"):
        await store.pull(f"{host}/y:1")


def not_signed(file: Path) -> None:
    file.write_bytes(b'{"critical": {}}')


def damaged(file: Path) -> None:
    file.write_bytes(file.read_bytes().replace(b'"tests"', b'"other"'))


@pytest.mark.parametrize(
    ("spoil", "reason"),
    [(not_signed, "not a signed OpenPGP message"), (damaged, "a signature is damaged")],
)
async def test_unsigned_or_corrupt_signature_is_rejected(
    store: ImageStore,
    host: str,
    lookaside: Path,
    signer: GpgSigner,
    spoil: Callable[[Path], None],
    reason: str,
) -> None:
    spoil(signer.sign(lookaside, DIGEST, f"{host}/x:1"))
    with pytest.raises(PermissionDenied, match=reason):
        await store.pull(f"{host}/x:1")


async def test_signature_by_another_key_is_rejected(
    store: ImageStore, host: str, lookaside: Path, tmp_path: Path
) -> None:
    other = GpgSigner(tmp_path / "other")
    try:
        other.sign(lookaside, DIGEST, f"{host}/x:1")
    finally:
        other.close()
    with pytest.raises(PermissionDenied, match="matches none of the policy's keys"):
        await store.pull(f"{host}/x:1")


async def test_signature_by_an_expired_key_is_rejected(
    store: ImageStore, host: str, lookaside: Path, tmp_path: Path
) -> None:
    old = GpgSigner(tmp_path / "old", expired=True)
    try:
        old.sign(lookaside, DIGEST, f"{host}/x:1")
    finally:
        old.close()
    write_policy(tmp_path / "policy.json", default=old.rule())
    with pytest.raises(PermissionDenied, match="a signature's key has expired"):
        await store.pull(f"{host}/x:1")


@pytest.mark.parametrize(
    ("content", "reason"),
    [(b"no key", "has no OpenPGP public key: write one with gpg"), (b"", "has no OpenPGP")],
)
async def test_invalid_key_file_is_reported(
    store: ImageStore,
    host: str,
    lookaside: Path,
    signer: GpgSigner,
    content: bytes,
    reason: str,
) -> None:
    signer.sign(lookaside, DIGEST, f"{host}/x:1")
    signer.file.write_bytes(content)
    with pytest.raises(PermissionDenied, match=reason):
        await store.pull(f"{host}/x:1")


async def test_key_file_with_bom_and_crlf_is_accepted(
    store: ImageStore, host: str, lookaside: Path, signer: GpgSigner
) -> None:
    signer.file.write_bytes(b"\xef\xbb\xbf" + signer.file.read_bytes().replace(b"\n", b"\r\n"))
    signer.sign(lookaside, DIGEST, f"{host}/x:1")
    await store.pull(f"{host}/x:1")


def test_lookaside_url_is_resolved_from_registries_d(tmp_path: Path) -> None:
    image, directory = parse_reference("r.example/team/x:1"), tmp_path / "registries.d"
    assert find_base(directory, image) == "file:///var/lib/containers/sigstore"
    configure(tmp_path, "docker:\n  r.example: {lookaside: 'https://a'}\n", "a.yaml")
    configure(tmp_path, "docker:\n  r.example/team: {lookaside: 'https://b'}\n", "b.yaml")
    assert find_base(directory, image) == "https://b"
    configure(tmp_path, "docker:\n  r.example: {lookaside: 'https://c'}\n", "c.yaml")
    with pytest.raises(
        InvalidArgument, match=r"'r.example' of docker is both in .*a\.yaml and"
    ):
        find_base(directory, image)
    configure(tmp_path, "docker: [", "c.yaml")
    with pytest.raises(InvalidArgument, match=r"c\.yaml is invalid: while parsing"):
        find_base(directory, image)
