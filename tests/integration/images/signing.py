"""Test keys that sign images in the repository format of `cosign sign --key`."""

import base64
import json
import subprocess
from pathlib import Path
from typing import Any

from cryptography.hazmat.primitives import hashes
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.hazmat.primitives.serialization import Encoding, PublicFormat

from agent.images.trust.signatures import COSIGN
from tests.integration.images.small_registry import Registry
from tests.unit.agent.images.crafting import sha

ACCEPT = [{"type": "insecureAcceptAnything"}]
REJECT = [{"type": "reject"}]


class Signer:
    """A key pair. `file` has the public key, like `cosign.pub`."""

    def __init__(self, file: Path) -> None:
        self._key = ec.generate_private_key(ec.SECP256R1())
        self.file = file
        file.write_bytes(
            self._key.public_key().public_bytes(Encoding.PEM, PublicFormat.SubjectPublicKeyInfo)
        )

    def sign(self, registry: Registry, digest: str, name: str) -> None:
        """Add a signature for the digest under this name."""
        claim = {
            "critical": {
                "identity": {"docker-reference": name},
                "image": {"docker-manifest-digest": digest},
                "type": "cosign container image signature",
            },
            "optional": None,
        }
        payload = json.dumps(claim).encode()
        signature = self._key.sign(payload, ec.ECDSA(hashes.SHA256()))
        registry.blobs[sha(payload)] = payload
        layer = {
            "mediaType": COSIGN,
            "digest": sha(payload),
            "size": len(payload),
            "annotations": {
                "dev.cosignproject.cosign/signature": base64.b64encode(signature).decode()
            },
        }
        tag = f"{digest.replace(':', '-')}.sig"
        former = (
            json.loads(registry.manifests[tag][1])["layers"]
            if tag in registry.manifests
            else []
        )
        config = {"mediaType": "application/vnd.oci.image.config.v1+json", "size": 2}
        artifact = {
            "schemaVersion": 2,
            "mediaType": "application/vnd.oci.image.manifest.v1+json",
            "config": {**config, "digest": sha(b"{}")},
            "layers": [*former, layer],
        }
        registry.put(tag, json.dumps(artifact).encode())

    def rule(self, identity: str = "matchRepository") -> list[dict[str, Any]]:
        """Return a policy rule that requires a signature by this key."""
        signed = {"signedIdentity": {"type": identity}}
        return [{"type": "sigstoreSigned", "keyPath": str(self.file), **signed}]


def write_policy(file: Path, default: Any = REJECT, **docker: Any) -> None:
    """Write a policy with the given scopes for the `docker` transport."""
    file.write_text(json.dumps({"default": default, "transports": {"docker": docker}}))


class GpgSigner:
    """An OpenPGP key. `file` has the ASCII-armored public key."""

    def __init__(self, home: Path, *, expired: bool = False) -> None:
        home.mkdir(mode=0o700)
        self._home = home
        self._options = ("--faked-system-time", "20200101T000000") if expired else ()
        self.file = home / "key.asc"
        self._gpg(
            "--quick-gen-key", "me <me@example>", "ed25519", "sign", "1d" if expired else "0"
        )
        self.file.write_bytes(self._gpg("--armor", "--export"))

    def sign(self, lookaside: Path, digest: str, name: str) -> Path:
        """Add a simple signature for the digest under this name, as `skopeo` does."""
        claim = {
            "critical": {
                "identity": {"docker-reference": name},
                "image": {"docker-manifest-digest": digest},
                "type": "atomic container signature",
            },
            "optional": {"creator": "tests"},
        }
        path = name.partition("/")[2].partition(":")[0]
        place = lookaside / f"{path}@{digest.replace(':', '=')}"
        place.mkdir(parents=True, exist_ok=True)
        file = place / f"signature-{len(list(place.iterdir())) + 1}"
        file.write_bytes(
            self._gpg("--compress-algo", "none", "--sign", stdin=json.dumps(claim).encode())
        )
        return file

    def rule(self, identity: str = "matchRepoDigestOrExact") -> list[dict[str, Any]]:
        """Return a policy rule that requires a signature by this key."""
        signed = {"signedIdentity": {"type": identity}}
        return [{"type": "signedBy", "keyType": "GPGKeys", "keyPath": str(self.file), **signed}]

    def _gpg(self, *words: str, stdin: bytes = b"") -> bytes:
        gpg = [
            "gpg",
            "--homedir",
            str(self._home),
            "--batch",
            "--passphrase",
            "",
            *self._options,
        ]
        return subprocess.run(
            [*gpg, *words], input=stdin, capture_output=True, check=True
        ).stdout

    def close(self) -> None:
        """Stop the gpg-agent that gpg started."""
        command = ["gpgconf", "--homedir", str(self._home), "--kill", "all"]
        subprocess.run(command, check=True)
