"""The cluster-wide names of an app's services, networks, secrets, configs and images. Pure.

Compose accepts names that a cluster does not: too long, or with `_` at either end. Such a name
is truncated and gets a hash of the full name. A valid name never changes.
"""

import hashlib
import re

KEY_LABEL = "com.docker.compose.service"
"""The Compose key of a service whose name was shortened."""
SERVICE_NAME_LENGTH = 63
_IMAGE_NAME_LENGTH = 237
"""Docker's limit of 255 characters for a reference, minus `docker.io/library/`."""
_HASH_LENGTH = 8
_WHOLE_APP_LENGTH = 50
_CUT_APP_LENGTH = 30
_VALID = re.compile(r"[a-zA-Z0-9](?:[\w.-]*[a-zA-Z0-9])?", re.ASCII)


def service_key(key: str) -> str:
    """Return a Compose service key with dots replaced by dashes."""
    return key.replace(".", "-")


def service_name(app: str, key: str) -> str:
    """Return the cluster name of an app's service: `APP_KEY`, shortened if needed."""
    name = f"{app}_{service_key(key)}"
    if _is_valid(name, SERVICE_NAME_LENGTH) and "." not in name:
        return name
    prefix = app if len(app) <= _WHOLE_APP_LENGTH else app[:_CUT_APP_LENGTH]
    return _with_hash(service_key(f"{prefix}_{key}"), name, SERVICE_NAME_LENGTH)


def service_prefixes(app: str) -> tuple[str, ...]:
    """Return what the cluster names of an app's services can start with."""
    stems = (app,) if len(app) <= _WHOLE_APP_LENGTH else (app, app[:_CUT_APP_LENGTH])
    return tuple(service_key(f"{stem}_") for stem in stems)


def object_name(name: str, limit: int) -> str:
    """Return a valid name of at most `limit` characters for a network, secret or config."""
    return name if _is_valid(name, limit) else _with_hash(name, name, limit)


def built_image_name(app: str, key: str) -> str:
    """Return Compose's name for the image of a service with `build` and without `image`."""
    name = re.sub(r"[._-]{2,}", "-", f"{app}-{key}".lower()).strip("._-")
    return name if len(name) <= _IMAGE_NAME_LENGTH else _with_hash(name, name, 128)


def _is_valid(name: str, limit: int) -> bool:
    return len(name) <= limit and _VALID.fullmatch(name) is not None


def _with_hash(readable: str, full: str, limit: int) -> str:
    stem = re.sub(r"[^\w.-]", "-", readable, flags=re.ASCII).lstrip("._-")
    digest = hashlib.sha256(full.encode()).hexdigest()[:_HASH_LENGTH]
    stem = stem[: limit - _HASH_LENGTH - 1]
    return stem + digest if stem[-1:] in "._-" else f"{stem}-{digest}"


def place_in_job(slot: int, node: str) -> str:
    """Return what follows the dot in the name of a job's task, given its stored slot.

    Docker's API numbers a job's slots from 0, and clients name a task of slot 0 after its node.

    >>> [place_in_job(slot, "m1") for slot in (0, 1, 2)]
    ['m1', 'm1', '1']
    """
    return str(slot - 1) if slot > 1 else node or "0"
