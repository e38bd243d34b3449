"""Decides which requests the ingress records after `shoal ingress on`. Pure."""

from msgspec.structs import replace

from manager.state.mixed_versions import runs_before
from manager.state.view import View
from shoal.model.errors import FailedPrecondition, InvalidArgument
from shoal.model.ingress.api import IngressSpec
from shoal.model.ingress.recording import (
    RECORDING_RELEASE,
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
    # COMPAT(peer 0.7): Its managers ignore the setting, and its agents print all requests.
    nodes = view.nodes() if spec.record_requests == "all" else view.manager_nodes()
    older = sorted(n.name for n in nodes if not n.left and runs_before(n, RECORDING_RELEASE))
    if is_chosen and older:
        raise FailedPrecondition(
            f"--record-requests {spec.record_requests} needs Shoal {RECORDING_RELEASE}:"
            f" upgrade {', '.join(older)} first"
        )
    if is_chosen:
        others = (flag for flag in spec.traefik_arguments if flag not in flags)
        return replace(spec, traefik_arguments=tuple(others))
    # COMPAT(peer 0.7): Its clients leave out the field, which must not change the setting.
    return replace(spec, record_requests="" if flags else stored.record_requests)
