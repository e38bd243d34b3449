"""Selects the `docker-credential-*` helper for a registry. Pure.

The `credential_helpers` setting matches `credHelpers` in Docker's `config.json`: helper names
by registry. The key `default` covers all other registries, like `credsStore`.
"""

import re
from collections.abc import Mapping

from shoal.model.errors import InvalidArgument
from shoal.model.formats.registry_auth import registry_of

PREFIX = "docker-credential-"
_DEFAULT = "default"
_FIELD = "credential_helpers"
_NAME = re.compile(r"[A-Za-z0-9_.-]*")
_REGISTRY = re.compile(r"(?:[A-Za-z0-9_.-]+|\[[0-9A-Fa-f:.]+\])(?::[0-9]{1,5})?")


def helper_for(registry: str, helpers: Mapping[str, str]) -> str:
    """Return the name of the program for a registry, or "" if it has none.

    >>> helper_for("r.example", {"https://r.example/v2/": "ecr-login", "default": "pass"})
    'docker-credential-ecr-login'
    """
    named = {_key(key): helper for key, helper in helpers.items()}
    helper = named.get(registry.lower(), named.get(_DEFAULT, ""))
    return f"{PREFIX}{helper}" if helper else ""


def check_helpers(helpers: Mapping[str, str]) -> None:
    """Reject entries with an invalid registry or helper name."""
    seen: dict[str, str] = {}
    for registry, helper in helpers.items():
        key = _key(registry)
        has_path = "/" in registry and "://" not in registry  # helpers are for whole registries
        if not registry.strip() or has_path or not _REGISTRY.fullmatch(key):
            raise InvalidArgument(
                f'{_FIELD}: {registry!r} is neither HOST, HOST:PORT nor "default"', field=_FIELD
            )
        if key in seen:
            raise InvalidArgument(
                f"{_FIELD}: {seen[key]!r} and {registry!r} are the same registry", field=_FIELD
            )
        seen[key] = registry
        if helper.startswith(PREFIX):
            raise InvalidArgument(
                f"{_FIELD}: {helper!r} must be given without its prefix:"
                f" {helper.removeprefix(PREFIX)!r}",
                field=_FIELD,
            )
        if not _NAME.fullmatch(helper):
            raise InvalidArgument(
                f"{_FIELD}: {helper!r} must be what follows {PREFIX} in a program's name, like"
                ' "ecr-login"',
                field=_FIELD,
            )


def _key(registry: str) -> str:
    return registry_of(registry).lower()
