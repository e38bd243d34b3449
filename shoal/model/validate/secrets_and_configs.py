"""Validate secrets and configs. Pure."""

import re

import msgspec

from shoal.model.errors import InvalidArgument
from shoal.model.services.template import check_payload_template
from shoal.model.shoal_labels import OF_PAYLOADS
from shoal.model.spec.secrets_and_configs import PayloadSpec, templating_of
from shoal.model.validate.container_settings import check_label_names, check_shoal_labels
from shoal.model.validate.limits import check_limits
from shoal.model.validate.spec_errors import SWARM_WORDING, invalid, unimplemented

SECRET_BYTES = 500 * 1024
CONFIG_BYTES = 1000 * 1024
_NAME = re.compile(r"[a-zA-Z0-9](?:[a-zA-Z0-9-_.]{0,62}[a-zA-Z0-9])?", re.ASCII)


def check_spec(spec: PayloadSpec, kind: str, limit: int, *, may_be_empty: bool = False) -> None:
    """Refuse an invalid secret or config. Compose allows empty ones, Swarm does not."""
    check_payload_name(spec.name)
    check_label_names(spec.labels, "Labels", SWARM_WORDING)
    check_shoal_labels(spec.labels, OF_PAYLOADS)
    if spec.driver is not None and spec.driver.name:
        raise unimplemented("Driver", f"{kind} drivers are not supported")
    if spec.data or not may_be_empty:
        check_payload(spec.data, kind, limit)
    check_limits(msgspec.structs.replace(spec, data=b""))
    if templating_of(spec) not in ("", "golang"):
        raise invalid("Templating.Name", f"{templating_of(spec)!r} is not golang")
    if templating_of(spec):
        _check_template(spec.data, kind)


def _check_template(data: bytes, kind: str) -> None:
    try:
        check_payload_template(data.decode())
    except UnicodeDecodeError as error:
        raise invalid("Data", f"a {kind} with templates must be UTF-8 text") from error
    except InvalidArgument as error:
        raise unimplemented("Data", str(error)) from error


def check_payload_name(name: str) -> None:
    """Refuse a name that is not a valid file name."""
    if not name:
        raise invalid("Name", "name must be provided")
    if not _NAME.fullmatch(name):
        raise invalid(
            "Name",
            "invalid name, only 64 [a-zA-Z0-9-_.] characters allowed, and the start and end"
            " character must be [a-zA-Z0-9]",
        )


def check_payload(data: bytes, kind: str, limit: int) -> None:
    """Refuse empty data, and data that reaches the limit."""
    if not 1 <= len(data) < limit:
        raise invalid("Data", f"{kind} data must be larger than 0 and less than {limit} bytes")
