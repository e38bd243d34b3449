"""Outside the Engine API and the core's deciders, one module writes an app's service specs.

A service gets a spec from its constructor, from `replace`, or from
`manager.cluster_objects.services`. Each function that uses one of these is listed here,
with the reason why it is no second writer.
"""

import ast
from pathlib import Path

import pytest

MANAGER = Path(__file__).parents[2] / "manager"
WRITER = "apps/rollout/spec_writer.py"
CORE = ("api/engine/services.py", "cluster_objects/services.py", "orchestration/", "store/")
BUILDERS = {"Service", "ServiceUpdate", "changed_service", "new_service", "service_change"}
STORING = {"Service", "Create", "Update", "put", "starting", "stopping"}
OTHERS = {
    "it plans, forecasts or authorizes with a copy that is never stored": (
        "api/apps/editor/compose_files.py:_visible_services",
        "apps/commands/removal.py:_recreations",
        "apps/plan/canary/candidate.py:candidate_spec",
        "apps/plan/canary/ending.py:shrinking_candidate",
        "apps/plan/canary/planning.py:_check_room",
        "apps/plan/dry_run.py:without_pauses",
        "apps/plan/imported_jobs.py:stays_ended",
        "apps/plan/order/change.py:updated",
        "apps/plan/order/planning.py:_as_start_first",
        "apps/plan/order/planning.py:update_downtime",
        "apps/rollout/stored_steps.py:_steps",
        "apps/rollout/working_urls.py:_with_kept_routes",
        "apps/plan/planner.py:_service_step",
        "apps/plan/planner.py:service_change",
        "apps/plan/preview.py:preview",
        "apps/plan/risks.py:_without_volumes",
        "apps/rollout/pace/at_once.py:replaced_at_once",
        "apps/rollout/canary/gate.py:_begin",
        "apps/rollout/stored_steps.py:_before",
        "backup/definitions/volume_plan.py:_with_services",
        "backup/volumes/coming_specs.py:coming_view",
    ),
    "the service is in no version: a one-off task, a canary's candidate, or the ingress": (
        "apps/commands/runs.py:_store",
        "apps/rollout/canary/gate.py:_beginning",
        "automation/autoscaling/candidates.py:resizing",
        "cluster_objects/ingress/floating_ip.py:reconcile",
        "cluster_objects/ingress/settings.py:turn_on",
    ),
    "`SingleChanges.write` refuses the result for an app's service": (
        "apps/commands/single_changes.py:_updated",
    ),
    "it is part of an Engine API request": (
        "apps/commands/version_recorder.py:create",
        "apps/rollout/scaling.py:client_update",
    ),
    "the spec is that of a node, a network, the cluster, a schedule, a step or a backup": (
        "api/live/drain_forecast.py:drain_forecast",
        "api/live/label_forecast.py:label_warnings",
        "apps/plan/steps.py:refreshed",
        "apps/services/shared_objects.py:network_changes",
        "backup/definitions/intent.py:fitted",
        "backup/cluster_restore/new_source.py:reading_from",
        "backup/recreation/recreation_steps.py:giving_labels",
        "backup/cluster_restore/node_records.py:end_past_drains",
        "backup/cluster_restore/returning_managers.py:_promote_if_worker",
        "backup/settings/schedule.py:retime",
        "cluster_objects/cluster.py:update",
        "cluster_objects/ingress/floating_ip.py:_label_changes",
        "cluster_objects/nodes.py:update",
        "nodes/membership/force_new_cluster.py:_with_role",
        "nodes/membership/members_service.py:_change",
    ),
}


def _name(node):
    return getattr(node, "id", None) or getattr(node, "attr", "")


def spec_setters(source):
    """Return the functions that may give a service a spec."""
    tree = ast.parse(source)
    aliases = (node for node in ast.walk(tree) if isinstance(node, ast.alias))
    imported = {alias.asname or alias.name: alias.name for alias in aliases}

    def sets_spec(call):
        function = call.args[0] if _name(call.func) == "partial" else call.func
        name = imported.get(_name(function), _name(function))
        if name == "replace" and STORING.intersection(imported.values()):
            return any(keyword.arg == "spec" for keyword in call.keywords)
        if name == "create":
            return _name(getattr(function, "value", None)).endswith("services")
        return name in BUILDERS

    return {
        getattr(member, "name", "module")
        for top in tree.body
        for member in (top.body if isinstance(top, ast.ClassDef) else [top])
        if any(sets_spec(node) for node in ast.walk(member) if isinstance(node, ast.Call))
    }


def test_one_module_writes_the_specs_of_an_app():
    found = {
        f"{module}:{function}"
        for path in MANAGER.rglob("*.py")
        if not (module := str(path.relative_to(MANAGER))).startswith((WRITER, *CORE))
        for function in spec_setters(path.read_text())
    }
    listed = {place for places in OTHERS.values() for place in places}
    assert not found - listed, f"make an intent, so that {WRITER} writes the service"
    assert not listed - found, "remove these from the list"
    assert spec_setters((MANAGER / WRITER).read_text())


@pytest.mark.parametrize(
    "statement",
    [
        "Update(replace(found, spec=spec))",
        "Update(msgspec.structs.replace(found, spec=spec))",
        "Update(renamed(view, found, request, now))",
        "Create(objects.Service(id=identity, spec=spec))",
        "operations.services.update(name, ServiceUpdate(spec=spec, version=1))",
        "partial(self._services.create, spec)",
    ],
)
def test_second_writer_is_found(statement):
    imports = "from a import Update, changed_service as renamed"
    assert spec_setters(f"{imports}\ndef write(): {statement}") == {"write"}
