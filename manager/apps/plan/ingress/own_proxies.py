"""Finds routes for a user's own Traefik that a deploy would make the ingress serve. Pure.

That Traefik may listen only on a private address, or ask for a login on its entry points. The
ingress reads the same labels, and serves them on ports 80 and 443 of every node.
"""

from collections.abc import Collection, Iterator

from manager.apps.compose.app_spec import AppSpec
from manager.apps.services.service_specs import named
from manager.ingress.traefik_service import is_proxy_spec, proxy_service
from manager.state.view import View
from shoal.model.apps.risks import RiskKind, RiskyChange
from shoal.model.canary.records import is_candidate
from shoal.model.defaults import image_of
from shoal.model.formats.wording import first_names
from shoal.model.ingress.domain_label import DOMAIN_LABEL
from shoal.model.ingress.routes import routes_of
from shoal.model.ingress.settings import IngressSettings
from shoal.model.spec.service import ServiceSpec

_NAMED = 5


def own_proxy_risks(
    view: View, app: AppSpec, removed: Collection[str]
) -> Iterator[RiskyChange]:
    """Yield a risk for each such Traefik. `view` is the cluster before the deploy."""
    written = {service.spec.name: service.spec for service in app.services.values()}
    is_on = proxy_service(view) is not None
    has_domain = any(DOMAIN_LABEL in spec.labels for spec in written.values())
    if not is_on and (not has_domain or view.all_keyed(IngressSettings)):
        return
    present = {service.spec.name: service.spec for service in view.services()}
    after = [spec for name, spec in (present | written).items() if name not in removed]
    proxies = [spec for spec in after if _is_own_traefik(spec)]
    served = {name for name, spec in present.items() if proxies and is_on and _has_rule(spec)}
    new = [spec for spec in after if proxies and spec.name not in served and _has_rule(spec)]
    for proxy in named(view, proxies):
        behind = [spec.name for spec in named(view, new) if _networks(spec) & _networks(proxy)]
        if behind:
            message = (
                f"the ingress would serve the Traefik labels of {first_names(behind, _NAMED)}"
                f" to everybody, on ports 80 and 443, without the settings of {proxy.name}."
                " To keep those routes private, move them from the labels to a file of that"
                " Traefik"
            )
            yield RiskyChange(kind=RiskKind.OWN_TRAEFIK, service="", message=message)


def _is_own_traefik(spec: ServiceSpec) -> bool:
    last_part = image_of(spec).partition("@")[0].rpartition("/")[2]
    return last_part.partition(":")[0] == "traefik" and not is_proxy_spec(spec)


def _has_rule(spec: ServiceSpec) -> bool:
    routers = () if is_candidate(spec.labels) else routes_of(spec).routers
    return any(router.backend and router.domain is None for router in routers)


def _networks(spec: ServiceSpec) -> set[str]:
    return {attachment.target for attachment in spec.task_template.networks}
