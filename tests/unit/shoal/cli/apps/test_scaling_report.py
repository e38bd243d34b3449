"""What `shoal status` and `shoal ps` print of autoscaling."""

from datetime import timedelta
from types import SimpleNamespace

from shoal.cli.apps.scaling_report import print_scaling
from shoal.common.clock import SystemClock
from shoal.model.autoscaling.api import ScalingEvent, ScalingStatus


def test_last_changes_are_indented_below_their_service(capsys):
    time = SystemClock().now() - timedelta(days=2)
    events = tuple(
        ScalingEvent(time=time, before=n, after=n + 1, reason="load") for n in (1, 2)
    )
    scaling = ScalingStatus(min=1, max=4, summary="from 1 to 4 replicas", events=events)
    print_scaling([SimpleNamespace(name="web", scaling=scaling)], changes=1)
    assert capsys.readouterr().out.splitlines() == [
        "web: autoscaling from 1 to 4 replicas",
        "  2 days ago: 2 -> 3 replicas: load",
    ]
