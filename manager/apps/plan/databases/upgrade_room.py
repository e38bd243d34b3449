"""Shows how the second copy that `--upgrade-data` makes compares with its node's disk."""

from urllib.parse import urlencode

from msgspec.structs import replace

from manager.agents.node_queries import AskAgent, NodeQueries
from manager.apps.intents.kinds import Deploy, Intent
from manager.apps.plan.databases.findings import Findings
from manager.apps.plan.planner import DeployPlan
from manager.state.view import View
from shoal.model.api.routes.shoal_routes import VOLUME_STATUS
from shoal.model.api.volume_transfer import VolumeUse
from shoal.model.volumes.room import CopySize, compare

_SECONDS = 10.0


async def with_upgrade_room(
    view: View, intent: Intent, plan: DeployPlan, found: Findings, ask: AskAgent
) -> DeployPlan:
    """Add a notice for each volume. The node refuses what cannot fit, before the app stops."""
    if not (isinstance(intent, Deploy) and intent.upgrade_data and intent.swap):
        return plan
    upgraded = (
        m for m in (*found.mismatches, *found.suspected) if m.service in intent.swap.bound
    )
    queries, notices = NodeQueries(ask, _SECONDS), list[str]()
    for node_id, volume in dict.fromkeys((m.node_id, m.files.source) for m in upgraded):
        target = f"{VOLUME_STATUS.path()}?{urlencode({'name': volume, 'measure': '1'})}"
        use = await queries.read_or_none(node_id, target, VolumeUse)
        node = view.node(node_id)
        if use is not None and use.size is not None and node is not None:
            size = CopySize(expected=use.size.expected)
            notices.append(
                compare(f"a second copy of volume {volume}", size, node.name, use.room).text
            )
    return replace(plan, notices=(*plan.notices, *filter(None, notices)))
