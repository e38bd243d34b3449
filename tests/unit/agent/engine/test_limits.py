"""Limits that the kernel does not support are dropped with a warning."""

from agent.engine.limits import Machine, without_unsupported
from shoal.model.container import HostConfig, WeightDevice


def test_unsupported_limits_are_dropped_with_warnings() -> None:
    host = HostConfig(
        memory=8 << 20,
        memory_swap=16 << 20,
        blkio_weight=300,
        blkio_weight_device=(WeightDevice(path="/dev/a", weight=200),),
        oom_kill_disable=True,
    )
    unsupported_limits = frozenset({"memory_swap", "blkio_weight", "blkio_weight_device"})
    left, warnings = without_unsupported(host, Machine(unsupported_limits=unsupported_limits))
    assert left == HostConfig(memory=8 << 20, memory_swap=-1, oom_kill_disable=True)
    assert [warning.split(" ")[5] for warning in warnings] == ["swap", "Block", "Block"]
    assert without_unsupported(host, Machine()) == (host, [])


def test_swappiness_of_zero_is_discarded_without_kernel_support() -> None:
    machine = Machine(unsupported_limits=frozenset({"memory_swappiness"}))
    left, (warning,) = without_unsupported(HostConfig(memory_swappiness=0), machine)
    assert left == HostConfig()
    assert "swappiness discarded" in warning


def test_unset_unsupported_limits_cause_no_warning() -> None:
    host = HostConfig(memory_swappiness=-1, oom_kill_disable=False)
    unsupported_limits = frozenset({"memory_swappiness", "oom_kill_disable", "memory_swap"})
    assert without_unsupported(host, Machine(unsupported_limits=unsupported_limits)) == (
        host,
        [],
    )
