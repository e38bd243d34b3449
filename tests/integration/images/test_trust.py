"""Trust policy tests for images from registries, peers and `docker load`."""

from collections.abc import AsyncIterator, Callable
from pathlib import Path

import pytest

from agent.images.on_disk.settings import ImageSettings
from agent.images.store import ImageStore
from shoal.common.clock import SystemClock
from shoal.model.errors import NotFound, PermissionDenied
from tests.integration.images.signing import ACCEPT, REJECT, Signer, write_policy
from tests.integration.images.small_registry import KIND, Registry
from tests.integration.images.test_pull import index
from tests.unit.agent.images.crafting import docker_archive, entry, oci_image, pieces, sha, tar

pytestmark = pytest.mark.root

KEYLESS = [{"type": "sigstoreSigned", "fulcio": {"oidcIssuer": "https://issuer.example"}}]
LAYER = tar(entry("f", b"hello"))


@pytest.fixture
def registry() -> Registry:
    registry = Registry()
    manifest, registry.blobs = oci_image(LAYER)
    registry.put("1", manifest)
    return registry


@pytest.fixture
async def host(registry: Registry) -> AsyncIterator[str]:
    async with registry.serving() as address:
        yield address


@pytest.fixture
def policy(tmp_path: Path) -> Path:
    return tmp_path / "policy.json"


@pytest.fixture
def signer(tmp_path: Path) -> Signer:
    return Signer(tmp_path / "cosign.pub")


async def opened(root: Path, policy: Path) -> ImageStore:
    settings = ImageSettings(platform="linux/amd64", policy=str(policy))
    store = ImageStore(root, SystemClock(), settings)
    await store.open()
    return store


@pytest.fixture
async def store(tmp_path: Path, policy: Path) -> ImageStore:
    return await opened(tmp_path / "images", policy)


async def test_rejected_image_is_not_requested_from_registry(
    store: ImageStore, host: str, registry: Registry, policy: Path
) -> None:
    write_policy(policy, **{f"{host}/open": ACCEPT})
    assert (await store.pull(f"{host}/open/x:1")).repo_tags == (f"{host}/open/x:1",)
    registry.asked.clear()
    with pytest.raises(PermissionDenied) as refused:
        await store.pull(f"{host}/x:1")
    assert str(refused.value) == (
        f"image {host}/x:1 is refused by the rule 'default' of {policy}: it rejects all images."
        f' To accept it as it is: "transports": {{"docker": {{"{host}/x":'
        ' [{"type": "insecureAcceptAnything"}]}}'
    )
    assert not registry.asked


async def test_signed_image_is_accepted_only_under_signed_name(
    store: ImageStore, host: str, registry: Registry, policy: Path, signer: Signer
) -> None:
    write_policy(policy, **{host: signer.rule()})
    with pytest.raises(
        PermissionDenied, match="needs a signature by cosign, and the image has"
    ):
        await store.pull(f"{host}/x:1")
    assert store.list() == ()
    signer.sign(registry, sha(registry.manifests["1"][1]), f"{host}/x")
    image = await store.pull(f"{host}/x:1")
    registry.manifests.clear()
    for name in (f"{host}/x:1", image.id, image.repo_digests[0]):
        await store.trust.check(name)
    await store.tag(image.id, f"{host}/y:1")
    with pytest.raises(PermissionDenied, match=f"a signature is for the name {host}/x$"):
        await store.trust.check(f"{host}/y:1")


async def test_signatures_are_stored_and_removed_with_image(
    store: ImageStore,
    host: str,
    registry: Registry,
    policy: Path,
    signer: Signer,
    tmp_path: Path,
) -> None:
    write_policy(policy, **{host: signer.rule()})
    signer.sign(registry, sha(registry.manifests["1"][1]), f"{host}/x")
    await store.pull(f"{host}/x:1")
    again = await opened(tmp_path / "images", policy)
    await again.trust.check(f"{host}/x:1")
    await again.remove(f"{host}/x:1")
    assert list((tmp_path / "images/blobs/sha256").iterdir()) == []


async def test_signature_of_image_index_is_accepted(
    store: ImageStore, host: str, registry: Registry, policy: Path, signer: Signer
) -> None:
    write_policy(policy, **{host: signer.rule()})
    digest = registry.put("multi", index(registry), f"{KIND}index.v1+json")
    signer.sign(registry, digest, f"{host}/x")
    await store.pull(f"{host}/x:multi")
    await store.trust.check(f"{host}/x:multi")


async def test_signatures_for_other_key_name_or_image_are_rejected(
    store: ImageStore,
    host: str,
    registry: Registry,
    policy: Path,
    signer: Signer,
    tmp_path: Path,
) -> None:
    digest = sha(registry.manifests["1"][1])
    write_policy(policy, **{host: signer.rule()})
    Signer(tmp_path / "other.pub").sign(registry, digest, f"{host}/x")
    with pytest.raises(PermissionDenied, match=r"matches none of the policy's keys$"):
        await store.pull(f"{host}/x:1")
    signer.sign(registry, digest, f"{host}/other")
    with pytest.raises(PermissionDenied, match=f"is for the name {host}/other$"):
        await store.pull(f"{host}/x:1")
    other = sha(b"another image")
    signer.sign(registry, other, f"{host}/x")
    registry.manifests[f"{digest.replace(':', '-')}.sig"] = registry.manifests[
        f"{other.replace(':', '-')}.sig"
    ]
    with pytest.raises(PermissionDenied, match=f"a signature is for another image, {other}"):
        await store.pull(f"{host}/x:1")


async def test_default_identity_requires_signature_for_tag(
    store: ImageStore, host: str, registry: Registry, policy: Path, signer: Signer
) -> None:
    digest = sha(registry.manifests["1"][1])
    write_policy(policy, **{host: signer.rule("matchRepoDigestOrExact")})
    signer.sign(registry, digest, f"{host}/x")
    with pytest.raises(
        PermissionDenied, match=r'"signedIdentity": {"type": "matchRepository"}'
    ):
        await store.pull(f"{host}/x:1")
    signer.sign(registry, digest, f"{host}/x:1")
    await store.pull(f"{host}/x:1@{digest}")


async def test_all_requirements_of_rule_must_be_met(
    store: ImageStore,
    host: str,
    registry: Registry,
    policy: Path,
    signer: Signer,
    tmp_path: Path,
) -> None:
    digest, second = sha(registry.manifests["1"][1]), Signer(tmp_path / "second.pub")
    write_policy(policy, **{host: [*signer.rule(), *second.rule()]})
    signer.sign(registry, digest, f"{host}/x")
    with pytest.raises(PermissionDenied, match="none of the policy's keys"):
        await store.pull(f"{host}/x:1")
    second.sign(registry, digest, f"{host}/x")
    await store.pull(f"{host}/x:1")


async def test_local_image_requires_rule_for_its_name(
    store: ImageStore, policy: Path, signer: Signer
) -> None:
    write_policy(policy, default=ACCEPT)
    await store.load(pieces(docker_archive(LAYER, tags=("made:1",))))
    image = store.find("made:1")
    await store.trust.check("made:1")
    rule = r'"docker": {"docker.io/library/made": \[{"type": "insecureAcceptAnything"'
    write_policy(policy, default=signer.rule())
    for name in ("made:1", image.short_id, f"made@{image.manifest_digest}"):
        with pytest.raises(PermissionDenied, match=rule):
            await store.trust.check(name)
    write_policy(policy, **{"docker.io/library/made:1": REJECT, "docker.io/library": ACCEPT})
    with pytest.raises(PermissionDenied, match=r'"docker\.io/library/made:1":'):
        await store.trust.check("made:1")
    await store.tag("made:1", "other:1")
    await store.trust.check(image.id)  # accepted through one of its tags
    with pytest.raises(NotFound, match="No such image: absent:latest"):
        await store.trust.check("absent")


async def test_untagged_image_is_rejected_with_tag_hint(
    store: ImageStore, policy: Path
) -> None:
    write_policy(policy)
    await store.load(pieces(docker_archive(LAYER, tags=())))
    [image] = store.list()
    with pytest.raises(PermissionDenied, match=r"It has no name .* add one with docker tag"):
        await store.trust.check(image.id)


@pytest.mark.parametrize(
    ("spoil", "reason"),
    [
        (Path.unlink, r"policy\.json cannot be read: No such file or directory"),
        (lambda file: (file.unlink(), file.mkdir()), "cannot be read: Is a directory"),
        (lambda file: file.write_text("{}"), r"the trust policy .*/policy\.json is invalid"),
        (lambda file: write_policy(file, KEYLESS), "fulcio .keyless signatures. is not supp"),
        (lambda file: file.with_name("cosign.pub").unlink(), r"cosign\.pub cannot be read: No"),
        (
            lambda file: file.with_name("cosign.pub").write_text("no key"),
            r"cosign\.pub is not a PEM public key",
        ),
    ],
)
async def test_unreadable_or_invalid_policy_rejects_images(
    store: ImageStore,
    host: str,
    registry: Registry,
    policy: Path,
    signer: Signer,
    spoil: Callable[[Path], object],
    reason: str,
) -> None:
    write_policy(policy, default=signer.rule())
    signer.sign(registry, sha(registry.manifests["1"][1]), f"{host}/x")
    await store.pull(f"{host}/x:1")
    spoil(policy)
    with pytest.raises(PermissionDenied, match=reason):
        await store.pull(f"{host}/x:1")
    with pytest.raises(PermissionDenied, match=reason):
        await store.trust.check(f"{host}/x:1")


async def test_key_file_with_bom_and_crlf_is_accepted(
    store: ImageStore, host: str, registry: Registry, policy: Path, signer: Signer
) -> None:
    signer.file.write_bytes(b"\xef\xbb\xbf" + signer.file.read_bytes().replace(b"\n", b"\r\n"))
    write_policy(policy, **{host: signer.rule()})
    signer.sign(registry, sha(registry.manifests["1"][1]), f"{host}/x")
    await store.pull(f"{host}/x:1")


async def test_image_pulled_before_policy_must_be_pulled_again(
    store: ImageStore, host: str, registry: Registry, policy: Path, signer: Signer
) -> None:
    write_policy(policy, default=ACCEPT)
    signer.sign(registry, sha(registry.manifests["1"][1]), f"{host}/x")
    await store.pull(f"{host}/x:1")
    write_policy(policy, default=signer.rule())
    with pytest.raises(PermissionDenied, match=f"docker pull {host}/x:1 looks for signatures"):
        await store.trust.check(f"{host}/x:1")
    await store.pull(f"{host}/x:1")
    await store.trust.check(f"{host}/x:1")


async def test_signature_tags_are_not_listed_as_images(
    store: ImageStore, host: str, registry: Registry, signer: Signer
) -> None:
    signer.sign(registry, sha(registry.manifests["1"][1]), f"{host}/x")
    assert await store.puller.tags(f"{host}/x", None) == [f"{host}/x:1"]


async def test_open_removes_orphaned_signature_files(
    store: ImageStore, policy: Path, tmp_path: Path
) -> None:
    blobs = tmp_path / "images/blobs/sha256"
    leave(blobs / f"{'0' * 64}.signatures", blobs / f"{'0' * 64}.signatures.new")
    await opened(tmp_path / "images", policy)
    assert list(blobs.iterdir()) == []


def leave(*files: Path) -> None:
    for file in files:
        file.touch()
