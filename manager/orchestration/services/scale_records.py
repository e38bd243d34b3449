"""Keeps the stored number of an autoscaled service in line with its spec. Pure.

`effective_replicas` applies new limits at once. Storing that result keeps the old number from
coming back when the limits change again.
"""

from datetime import datetime

from manager.state.replicas import effective_replicas, next_record
from manager.state.view import View, is_stopped
from shoal.model.autoscaling.records import ServiceScale
from shoal.model.autoscaling.settings import active_scale_settings
from shoal.model.changes import NOTHING, Decision, Delete, Group, Update
from shoal.model.ids import IdSource, ServiceID


def decide(view: View, key: str, now: datetime, ids: IdSource) -> Decision:
    """Delete the record of a service that is not autoscaled, or adapt it to a new spec."""
    del ids
    record, service = view.keyed(ServiceScale, key), view.service(ServiceID(key))
    if record is None or service is None:
        return NOTHING
    if active_scale_settings(service.spec) is None:
        return Decision(groups=(Group((Delete(record),), "it is not autoscaled any more"),))
    if not record.replicas and is_stopped(view, service):  # so that a start runs it
        return Decision(groups=(Group((Delete(record),), "it was stopped while asleep"),))
    if (replicas := effective_replicas(view, service)) == record.replicas:
        return NOTHING
    reason = "its limits were changed" if record.replicas else "woken by an update"
    changed = next_record(record, service, replicas, reason, now)
    return Decision(groups=(Group((Update(changed),), reason),))
