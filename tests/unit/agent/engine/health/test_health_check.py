"""Where a container's health stands."""

from agent.engine.health.health_check import Health, ended_health


def test_what_has_ended_is_not_healthy() -> None:
    assert ended_health(None) is None
    ended = ended_health(Health(status="healthy", failing_streak=0))
    assert ended is not None
    assert ended.status == "unhealthy"
