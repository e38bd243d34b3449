"""Recognizes files that usually hold credentials. Blocking.

No list has all of them, so it only narrows a rule that lets other files pass.
"""

import re
from fnmatch import translate
from pathlib import Path

_NAMES = (
    *(".env", ".env.*", "*.env", ".envrc", ".dev.vars", "*.tfstate*", "*.tfvars"),
    *("*.key", "*.p8", "*.p12", "*.pfx", "*.jks", "*.keystore", "*.kdbx", "*.ppk", "*.ovpn"),
    *("id_rsa", "id_dsa", "id_ecdsa", "id_ed25519", "*htpasswd", "*kubeconfig"),
    *(".npmrc", ".netrc", ".pypirc", ".pgpass", ".git-credentials", "credentials"),
    *("*credentials*.json", "client_secret*.json", "*service*account*.json", "*adminsdk*.json"),
    *("gha-creds-*.json", "secrets.json", "secrets.toml", "secrets.yml", "secrets.yaml"),
)
_NAME = re.compile("|".join(map(translate, _NAMES)), re.IGNORECASE)
_PEM_BYTES = 1 << 20


def holds_credentials(file: Path) -> bool:
    """Whether a file has such a name, or is a PEM file that may have a private key."""
    if file.suffix.lower() != ".pem":
        return _NAME.match(file.name) is not None and not file.is_dir()
    if not file.is_file():
        return False
    try:
        with file.open("rb") as stream:
            return b"PRIVATE KEY-----" in stream.read(_PEM_BYTES)
    except OSError:
        return True
