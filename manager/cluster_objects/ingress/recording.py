"""Decides which requests the ingress records after `shoal ingress on`. Pure."""

from msgspec.structs import replace

from manager.state.view import View
from shoal.model.errors import InvalidArgument
from shoal.model.ingress.api import IngressSpec
from shoal.model.ingress.recording import (
    check_not_combined,
    is_access_log_flag,
    unused_flags,
)
from shoal.model.ingress.settings import SETTINGS, IngressSettings


def with_one_recording(view: View, spec: IngressSpec) -> IngressSpec:
    """Return settings with `record_requests` or with `accesslog` flags: whichever is new."""
    settings = view.keyed(IngressSettings, SETTINGS)
    stored = settings.spec if settings else IngressSpec()
    flags = list(filter(is_access_log_flag, spec.traefik_arguments))
    new_flags = [flag for flag in flags if flag not in stored.traefik_arguments]
    is_chosen = spec.record_requests not in ("", stored.record_requests)
    if refused := [flag for flag in unused_flags(flags) if flag in new_flags]:
        raise InvalidArgument(
            f"--traefik-arg {refused[0][2:]!r}: the ingress sets the format and the file of the"
            " access log itself. Use --record-requests all, and `shoal logs --requests --json`"
        )
    if is_chosen:
        check_not_combined(flags, stored.traefik_arguments)
        others = (flag for flag in spec.traefik_arguments if flag not in flags)
        return replace(spec, traefik_arguments=tuple(others))
    # A request that leaves out the field does not change the setting.
    return replace(spec, record_requests="" if flags else stored.record_requests)
