"""Verifies OpenPGP ("simple signing") image signatures with `gpgv`.

`gpgv` accepts anything signed by a key in its keyring, and exits with 0 even for an expired
key. So the keyring has only the policy's keys, and the reported status decides.
"""

import base64
import binascii
import re
import subprocess
import tempfile
from collections import Counter
from pathlib import Path

from agent.images.trust.key_files import read_keys
from agent.images.trust.policy import SignedBy
from agent.images.trust.signatures import Claim, Signature, read_claim
from shoal.model.errors import InvalidArgument, Unimplemented

_PAYLOAD = "atomic container signature"
_GPG_KEYS = "GPGKeys"
_SECONDS = 10.0
_BLOCK = re.compile(
    rb"-----BEGIN PGP PUBLIC KEY BLOCK-----[ \t]*\n(?:[^\n]*:[^\n]*\n)*\s*"
    rb"([A-Za-z0-9+/=\s]+?)(?:\n=[A-Za-z0-9+/]{4})?\s*-----END PGP PUBLIC KEY BLOCK-----"
)
_PUBLIC_KEY_PACKETS = (0x98, 0x99, 0x9A, 0xC6)
_STATUS = re.compile(rb"^\[GNUPG:\] ([A-Z_]+)", re.MULTILINE)
_GOOD = {"PLAINTEXT": 1, "NEWSIG": 1, "GOODSIG": 1, "VALIDSIG": 1}
_BAD = ("BADSIG", "ERRSIG", "EXPSIG", "EXPKEYSIG", "REVKEYSIG", "NODATA", "ERROR")
_REASONS = {
    "BADSIG": "a signature is damaged",
    "ERRSIG": "a signature matches none of the policy's keys",
    "EXPSIG": "a signature has expired",
    "EXPKEYSIG": "a signature's key has expired",
    "REVKEYSIG": "a signature's key was revoked",
}


class OpenPgpVerifier:
    """Verifies signatures for one policy requirement. Blocking: it runs `gpgv`.

    Raises:
        Unimplemented: the requirement uses an unsupported feature.
        InvalidArgument: a key cannot be used.
    """

    def __init__(self, requirement: SignedBy) -> None:
        if requirement.key_type != _GPG_KEYS:
            raise Unimplemented(
                f"signedBy with keyType {requirement.key_type!r} is not supported: only"
                f" {_GPG_KEYS!r} is"
            )
        contents = read_keys(requirement.key_path, requirement.key_paths, requirement.key_data)
        if not contents:
            raise InvalidArgument("signedBy names no key")
        self._keyring = b"".join(_binary(name, key) for name, key in contents.items())

    def verify(self, signature: Signature) -> Claim:
        """Verify a signature; return the image digest and name that it signs.

        Raises:
            InvalidArgument: it is not signed by any of the keys, or is no longer valid.
            Unimplemented: this host has no `gpgv`.
        """
        with tempfile.TemporaryDirectory(prefix="shoal-gpgv-") as directory:
            return read_claim(self._signed_text(Path(directory), signature.payload), _PAYLOAD)

    def _signed_text(self, directory: Path, message: bytes) -> bytes:
        keyring, signed, text = (directory / name for name in ("keys.gpg", "signed", "text"))
        keyring.write_bytes(self._keyring)
        signed.write_bytes(message)
        command = ["gpgv", "--homedir", str(directory), "--keyring", str(keyring)]
        command += ["--status-fd", "1", "--output", str(text), str(signed)]
        try:
            done = subprocess.run(
                command,
                stdin=subprocess.DEVNULL,
                stdout=subprocess.PIPE,
                stderr=subprocess.DEVNULL,
                timeout=_SECONDS,
                check=False,
            )
        except FileNotFoundError as error:
            raise Unimplemented(
                "gpgv is not installed on this host: apt-get install gpgv"
            ) from error
        except subprocess.TimeoutExpired as error:
            raise InvalidArgument(f"gpgv did not finish within {_SECONDS:.0f} s") from error
        reported = Counter(word.decode() for word in _STATUS.findall(done.stdout))
        bad = next((status for status in _BAD if reported[status]), "")
        if bad or done.returncode or any(reported[name] != n for name, n in _GOOD.items()):
            raise InvalidArgument(
                _REASONS.get(bad, "a signature is not a signed OpenPGP message")
            )
        return text.read_bytes()


def _binary(name: str, content: bytes) -> bytes:
    """Return keys as `gpgv` reads them: without ASCII armour."""
    if content[:1] and content[0] in _PUBLIC_KEY_PACKETS:
        return content
    blocks = _BLOCK.findall(content.replace(b"\r\n", b"\n"))
    if not blocks:
        raise InvalidArgument(
            f"{name} has no OpenPGP public key: write one with gpg --armor --export KEY"
        )
    try:
        return b"".join(
            base64.b64decode(b"".join(block.split()), validate=True) for block in blocks
        )
    except binascii.Error as error:
        raise InvalidArgument(f"{name} has a damaged OpenPGP key: {error}") from error
