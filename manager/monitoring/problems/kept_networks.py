"""The problem of a service that still has a network or alias that its spec has dropped."""

from collections.abc import Iterator

from manager.apps.history.versions import running_rollout
from manager.monitoring.problems.service_actions import deploy_again
from manager.state.kept_networks import described, kept_aliases
from manager.state.view import View
from shoal.model.api.problems import KEPT_NETWORKS, Problem, ProblemKind, Severity
from shoal.model.apps.change_order import KeptNetworks
from shoal.model.apps.versions import app_of


def still_kept_networks(view: View) -> Iterator[Problem]:
    """Yield a problem for each service that keeps something while no rollout runs."""
    for service in view.services():
        if view.keyed(KeptNetworks, service.id) is None:
            continue
        name, app = service.spec.name, app_of(service.spec.labels)
        if running_rollout(view, app) is not None or not (kept := kept_aliases(view, service)):
            continue
        yield Problem(
            id=f"{KEPT_NETWORKS}{name}",
            # COMPAT(peer 0.8): Its clients cannot decode a new kind.
            kind=ProblemKind.ROLLOUT_STUCK,
            severity=Severity.WARNING,
            title=f"{name} still has {described(view, service.spec, kept)}",
            reason=(
                "A change that did not finish has left this in place for the old version of"
                " other services. It ends when a deploy or rollback of the whole app succeeds."
            ),
            services=(name,),
            actions=(deploy_again(view, app, "Deploy the whole app"),),
        )
