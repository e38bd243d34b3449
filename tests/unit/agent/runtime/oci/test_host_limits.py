"""On a host in a user namespace, containers cannot exceed the limits of the host itself."""

import resource

import pytest

from agent.runtime.oci import host_limits
from shoal.model.container import HostConfig, Ulimit
from shoal.model.errors import FailedPrecondition
from shoal.model.services.linux import RLIMITS

_RLIMIT_LOCKS = 10  # from <asm-generic/resource.h>
_LIMITED = {"memlock": 8192, "nofile": 4096, "locks": 7}


def asking(name, hard):
    return HostConfig(ulimits=(Ulimit(name=name, soft=1, hard=hard),))


@pytest.fixture
def guest(monkeypatch):
    limits = {resource.RLIMIT_MEMLOCK: 8192, resource.RLIMIT_NOFILE: 4096, _RLIMIT_LOCKS: 7}
    monkeypatch.setattr(host_limits, "IN_USER_NAMESPACE", True)
    monkeypatch.setattr(resource, "getrlimit", lambda number: (1, limits.get(number, -1)))


@pytest.mark.usefixtures("guest")
@pytest.mark.parametrize(
    ("name", "hard", "setting"),
    [("memlock", -1, "unlimited"), ("nofile", 4097, "4097"), ("locks", 8, "8")],
)
def test_ulimit_above_the_hosts_names_the_lxc_setting(name, hard, setting):
    with pytest.raises(FailedPrecondition, match=f"`lxc.prlimit.{name}: {setting}`"):
        host_limits.check_ulimits(asking(name, hard))


@pytest.mark.usefixtures("guest")
@pytest.mark.parametrize("name", sorted(RLIMITS))
def test_ulimit_within_the_hosts_is_accepted(name):
    host_limits.check_ulimits(asking(name, 5))
    host_limits.check_ulimits(asking(name, _LIMITED.get(name, -1)))


@pytest.mark.usefixtures("guest")
def test_host_outside_of_a_user_namespace_may_raise_its_limits(monkeypatch):
    monkeypatch.setattr(host_limits, "IN_USER_NAMESPACE", False)
    host_limits.check_ulimits(asking("memlock", -1))
