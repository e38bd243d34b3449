"""The spec of a secret or config; the code calls both payloads."""

from collections.abc import Mapping

import msgspec

from shoal.model.formats.json_names import SwarmJSON, always


class Driver(SwarmJSON, frozen=True, kw_only=True):
    """The name of a driver, and its options."""

    name: str = always("")
    options: Mapping[str, str] = msgspec.field(default_factory=dict)


class PayloadSpec(SwarmJSON, frozen=True, kw_only=True):
    """`SecretSpec` and `ConfigSpec` of the API; `Data` is base64 in JSON."""

    name: str = always("")
    labels: Mapping[str, str] = always({})
    data: bytes = b""
    driver: Driver | None = None
    templating: Driver | None = None


def templating_of(spec: PayloadSpec) -> str:
    """Return the name of the template driver; empty if the data is not a template."""
    return spec.templating.name if spec.templating is not None else ""
