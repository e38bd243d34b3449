"""A repeated exec, such as a health check, reuses its process until an input changes."""

from datetime import timedelta
from unittest.mock import Mock

import pytest
from msgspec.structs import replace

from agent.engine.bundle_preparation import ROOT, BundlePreparer, HostFeatures
from agent.runtime.oci import rootfs
from agent.runtime.oci.spec.process_spec import ExecRequest
from shoal.common.clock import SystemClock
from shoal.model.container import ContainerConfig
from tests.containers import make_container, make_record


class Host:
    """Has a container of the user `app`. `age` is how long ago its files were written."""

    def __init__(self, directory):
        self.age, self.links = 60, Mock(environment=lambda _: ())
        self.container = make_container(
            directory, make_record(config=ContainerConfig(user="app"))
        )
        self.etc = self.container.directory / ROOT / rootfs.MERGED / "etc"
        self.etc.mkdir(parents=True)
        (self.etc / "passwd").write_text("app:x:5:5::/home:\n")
        clock = Mock(now=lambda: SystemClock().now() + timedelta(seconds=self.age))
        features = HostFeatures(cgroup_parent="/shoal", cgroup_v2=True)
        self._preparer = BundlePreparer(
            features, Mock(), Mock(), Mock(), self.links, Mock(), clock
        )

    async def process(self, command="check", user=""):
        request = ExecRequest(args=(command,))
        return await self._preparer.exec_process(self.container, request, user)


@pytest.fixture
def host(tmp_path):
    return Host(tmp_path)


async def test_process_is_reused_only_for_the_same_request(host):
    assert await host.process() is await host.process()
    assert (await host.process(user="7"))["user"]["uid"] == 7
    assert (await host.process())["user"]["uid"] == 5
    assert (await host.process("other"))["args"] == ["other"]


async def test_process_follows_the_containers_users_and_groups(host):
    await host.process()
    (host.etc / "passwd").write_text("app:x:66:5::/home:\n")
    assert (await host.process())["user"]["uid"] == 66
    (host.etc / "group").write_text("www:x:33:app\n")
    assert (await host.process())["user"]["additionalGids"] == [5, 33]


async def test_process_follows_record_secrets_and_links(host):
    await host.process()
    host.container.change(config=replace(host.container.record.config, env=("A=1",)))
    assert "A=1" in (await host.process())["env"]
    host.container.secret_env = ("B=2",)
    assert "B=2" in (await host.process())["env"]
    host.links.environment = lambda _: ("C=3",)
    assert "C=3" in (await host.process())["env"]


async def test_freshly_written_accounts_are_read_again(host):
    host.age = 0
    assert await host.process() is not await host.process()


@pytest.mark.parametrize("name", ["etc", "etc/passwd"])
async def test_accounts_behind_a_link_are_read_again(host, name):
    link = host.etc.parent / name
    link.rename(host.etc.parent / "moved")
    link.symlink_to("/moved")
    assert (await host.process())["user"]["uid"] == 5
    assert await host.process() is not await host.process()
