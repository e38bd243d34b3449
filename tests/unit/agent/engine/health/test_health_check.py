"""A container's health status."""

from agent.engine.health.health_check import Health, ended_health


def test_exited_container_is_unhealthy() -> None:
    assert ended_health(None) is None
    ended = ended_health(Health(status="healthy", failing_streak=0))
    assert ended is not None
    assert ended.status == "unhealthy"
