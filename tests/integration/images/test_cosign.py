"""Tests with signatures from the real `cosign` and registry, without a transparency log."""

import asyncio
import json
import subprocess
from pathlib import Path

import pytest

from agent.images.on_disk.settings import ImageSettings
from agent.images.push import Pusher
from agent.images.registry.endpoints import Peers
from agent.images.store import ImageStore
from agent.images.trust.cosign import CosignVerifier
from agent.images.trust.policy import SigstoreSigned
from agent.images.trust.signatures import BUNDLE, Signature
from shoal.common.clock import SystemClock
from shoal.model.errors import InvalidArgument, PermissionDenied
from shoal.model.formats.image_reference import parse_reference
from tests.integration.agent.cluster import Lab
from tests.integration.images import test_push
from tests.integration.images.signing import Signer, write_policy
from tests.integration.images.small_registry import Registry
from tests.integration.images.test_push import AUTH
from tests.integration.images.test_sharing import peer, with_image
from tests.integration.images.test_store import BASE
from tests.tools import tool
from tests.unit.agent.images.crafting import oci_image, sha

pytestmark = pytest.mark.root

registry = test_push.registry
AS_BUNDLE = ("--signing-config=signingconfig",)
AS_TAG = ("--new-bundle-format=false", "--use-signing-config=false", "--tlog-upload=false")
LOGIN = (f"--registry-username={AUTH.username}", f"--registry-password={AUTH.password}")


class Cosign:
    """The `cosign` binary with a new key and no external services configured."""

    def __init__(self, home: Path, registry: str) -> None:
        self.home = home
        self.key = str(home / "cosign.pub")
        self._registry = registry
        for name, version in (
            ("trustedroot", "+json;version=0.1"),
            ("signingconfig", ".v0.2+json"),
        ):
            empty = {"mediaType": f"application/vnd.dev.sigstore.{name}{version}"}
            (home / name).write_text(json.dumps(empty))
        self._run("generate-key-pair")

    def _run(self, *words: str) -> None:
        env = {
            "HOME": str(self.home),
            "COSIGN_PASSWORD": "",
            "TUF_MIRROR": f"http://{self._registry}",
        }
        subprocess.run([tool("cosign"), *words], cwd=self.home, env=env, check=True)

    async def with_key(self, *words: str) -> None:
        flags = ("--yes", "--key=cosign.key", "--trusted-root=trustedroot")
        await asyncio.to_thread(self._run, *words, *flags)

    def rule(self, identity: str = "matchRepository") -> list[object]:
        return [
            {
                "type": "sigstoreSigned",
                "keyPath": self.key,
                "signedIdentity": {"type": identity},
            }
        ]


@pytest.fixture(scope="module")
def cosign(tmp_path_factory: pytest.TempPathFactory, registry: str) -> Cosign:
    return Cosign(tmp_path_factory.mktemp("cosign"), registry)


async def guarded(root: Path, policy: Path) -> ImageStore:
    store = ImageStore(root, SystemClock(), ImageSettings(policy=str(policy)))
    await store.open()
    return store


@pytest.mark.parametrize(("path", "flags"), [("bundle", AS_BUNDLE), ("tag", AS_TAG)])
async def test_signed_image_is_accepted_from_registry_and_peer(
    tmp_path: Path, registry: str, cosign: Cosign, path: str, flags: tuple[str, ...]
) -> None:
    name, policy = f"{registry}/{path}:1", tmp_path / "policy.json"
    author, image = await with_image(tmp_path / "author")
    await author.tag(image.id, name)
    pushed = await Pusher(author).push(parse_reference(name), AUTH, lambda _: None)
    pinned = f"{name}@{pushed.digest}"
    first, second = [
        await guarded(tmp_path / directory, policy) for directory in ("first", "second")
    ]
    write_policy(policy, cosign.rule())
    with pytest.raises(PermissionDenied, match=r"the image has none\. To accept"):
        await first.pull(name, AUTH)

    await cosign.with_key("sign", pinned, *flags, *LOGIN)
    for rule, refusal in (
        (Signer(tmp_path / "other.pub").rule(), "matches none of the policy's keys"),
        (cosign.rule("matchExact"), "counts .*with .*matchRepository"),
    ):
        write_policy(policy, rule)
        with pytest.raises(PermissionDenied, match=refusal):
            await first.pull(name, AUTH)
    write_policy(policy, cosign.rule())
    assert (await first.pull(name, AUTH)).id == image.id

    await first.tag(name, "made:1")
    async with peer(first, Lab(), "first", "me") as endpoint:
        await second.pull(pinned, peers=Peers(endpoints=(endpoint,)))  # no credentials
    await second.trust.check(pinned)


async def attest(cosign: Cosign, manifest: bytes, predicate: str) -> bytes:
    """Return an attestation bundle for a manifest."""
    (cosign.home / "manifest").write_bytes(manifest)
    (cosign.home / "predicate").write_text("{}")
    flags = ("--predicate=predicate", f"--type={predicate}", "--bundle=bundle", *AS_BUNDLE)
    await cosign.with_key("attest-blob", "manifest", *flags)
    return (cosign.home / "bundle").read_bytes()


async def test_signature_is_found_through_referrers_api(tmp_path: Path, cosign: Cosign) -> None:
    listing = Registry()
    manifest, listing.blobs = oci_image(BASE)
    bundle = await attest(cosign, manifest, "https://sigstore.dev/cosign/sign/v1")
    listing.blobs[sha(bundle)] = bundle
    layer = {"mediaType": BUNDLE, "digest": sha(bundle), "size": len(bundle)}
    listing.referrers = [
        sha(b"deleted"),
        listing.put("any", json.dumps({"layers": [layer]}).encode()),
    ]
    listing.put("signed", manifest)
    listing.put("other", manifest + b"\n")
    write_policy(tmp_path / "policy.json", cosign.rule())
    store = await guarded(tmp_path / "images", tmp_path / "policy.json")
    async with listing.serving() as host:
        with pytest.raises(PermissionDenied, match="is for another image"):
            await store.pull(f"{host}/x:other")
        assert (await store.pull(f"{host}/x:signed")).manifest_digest == sha(manifest)


async def test_non_signature_bundles_are_rejected(cosign: Cosign) -> None:
    report = await attest(cosign, b"{}", "https://example.com/scan")
    verifier = CosignVerifier(SigstoreSigned(key_path=cosign.key))
    for content, refusal in (
        (report, "is not a signature"),
        (report[:-9], "bundle is invalid"),
    ):
        with pytest.raises(InvalidArgument, match=refusal):
            verifier.verify(Signature(media_type=BUNDLE, payload=content))
