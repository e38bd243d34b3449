"""Which cluster a command goes to, how it says so, and what the laptop learns there."""

import os
from contextlib import nullcontext

import pytest

from shoal.cli import consent
from shoal.cli.__main__ import VERBS, build_parser, main
from shoal.cli.apps.deploy import last_cluster
from shoal.cli.apps.deploy.last_cluster import check_cluster
from shoal.cli.backup.after_restore import conclude_restore
from shoal.cli.client.command import connect_as_asked
from shoal.cli.client.saved_clusters import (
    SavedClusters,
    SavedNode,
    clusters_file,
    edit_clusters,
)
from shoal.model.api.routes.git_routes import SOURCE_LIST
from shoal.model.api.routes.shoal_routes import FLOATING_IP_STATUS
from shoal.model.errors import FailedPrecondition, Unavailable
from tests.integration.client.fake_managers import FakeCluster

THREE = {f"m{n}": ("manager", f"192.0.2.{n}") for n in (1, 2, 3)}
NAME_LABEL = "io.shoal.cluster.name"


def parsed(line):
    return build_parser({line.split()[0]}).parse(line.split())


async def reached(line="ps"):
    async with connect_as_asked(parsed(line)) as client:
        return client.url


def saved(name):
    return SavedClusters.load(os.environ).named(name)


@pytest.fixture
def two(hosts):
    hosts.start(FakeCluster("S", {"s1": ("manager", "192.0.2.9")}), "staging")
    return hosts.start(FakeCluster("P", dict(THREE)), "prod")


def test_every_command_that_takes_a_host_takes_a_cluster():
    def walk(parser):
        yield parser
        for command in parser.commands.values():
            yield from walk(command)

    for parser in walk(build_parser({verb.name for verb in VERBS})):
        flags = parser._option_string_actions
        assert ("--context" in flags) == ("--cluster" in flags), parser.prog


@pytest.mark.parametrize(
    "line",
    [
        "--cluster staging node drain x",
        "--cluster=Staging node drain x",
        "node --cluster staging drain x",
        "node drain x --cluster staging",
    ],
)
def test_flag_selects_the_cluster_at_any_position(hosts, two, line, capsys):
    main(line.split())
    assert hosts.logins == ["ssh://root@s1"]
    assert capsys.readouterr().err.startswith("Cluster: staging\n")


async def test_flags_come_before_variables_and_those_before_the_default(two, monkeypatch):
    assert await reached() == "ssh://root@m1"
    monkeypatch.setenv("DOCKER_HOST", "ssh://m2")
    monkeypatch.setenv("SHOAL_CLUSTER", "")
    assert await reached() == "ssh://m2"
    monkeypatch.setenv("SHOAL_CLUSTER", "staging")
    assert await reached() == "ssh://root@s1"
    monkeypatch.setenv("SHOAL_TOKEN", "x")
    assert await reached("ps -H ssh://m3") == "ssh://m3"
    assert await reached("ps --cluster prod") == "ssh://root@m1"


@pytest.mark.parametrize(
    ("line", "variables", "said"),
    [
        ("ps --cluster prdo", {}, "no saved cluster is named 'prdo'"),
        ("ps --cluster=", {}, "no saved cluster is named ''"),
        ("ps", {"SHOAL_CLUSTER": "prdo"}, "SHOAL_CLUSTER: no saved cluster is named 'prdo'"),
        ("ps", {"SHOAL_CLUSTER": "prod", "SHOAL_TOKEN": "x"}, "are both set"),
        ("-H ssh://m1 node ls --cluster prod", {}, "--cluster cannot be combined"),
        ("--cluster prod cluster forget prod", {}, "takes no -H, --context or --cluster"),
    ],
)
def test_unclear_choice_reaches_no_cluster(
    hosts, two, monkeypatch, capsys, line, variables, said
):
    for name, value in variables.items():
        monkeypatch.setenv(name, value)
    assert main(line.split()) == 1
    assert said in capsys.readouterr().err
    assert not hosts.logins


@pytest.mark.parametrize(
    ("line", "said"),
    [
        ("rm shop", "Cluster: prod\n"),
        ("env set A=1 -H ssh://s1", "Cluster: staging\n"),
        ("rm shop -H ssh://other", "Cluster: not a saved one, at ssh://other\n"),
        ("ps", ""),
        ("node ls", ""),
    ],
)
async def test_only_a_change_names_its_cluster(hosts, two, capsys, line, said):
    hosts.start(FakeCluster("O", {"other": ("manager", "192.0.2.8")}))
    await reached(line)
    assert capsys.readouterr() == ("", said)


async def test_single_saved_cluster_is_not_named(hosts, capsys):
    hosts.start(FakeCluster("P", THREE), "prod")
    await reached("rm shop")
    assert capsys.readouterr() == ("", "")


async def test_explicit_host_works_beside_a_damaged_file(two):
    clusters_file(os.environ).write_text("{")
    assert await reached("rm shop -H ssh://m2") == "ssh://m2"


async def test_laptop_uses_a_manager_that_it_has_learned(hosts, two):
    await reached()
    hosts.stop("m1", "m2")
    assert await reached() == "ssh://root@192.0.2.3"
    hosts.logins.clear()
    await reached()
    assert hosts.logins == ["ssh://root@192.0.2.3"]


async def test_error_names_the_learned_managers(hosts, two):
    await reached()
    hosts.stop(*THREE)
    with pytest.raises(Unavailable, match=r"m2: ssh://root@192\.0\.2\.2: no route"):
        await reached()


async def test_unchanged_cluster_costs_no_further_request_or_write(two):
    await reached()
    two.requests.clear()
    before = clusters_file(os.environ).stat().st_ino
    await reached("rm shop")
    assert two.requests == ["GET /info"]
    assert clusters_file(os.environ).stat().st_ino == before


async def test_removed_nodes_are_dropped_but_only_with_a_quorum(two):
    with edit_clusters() as file:
        file.named("prod").put(SavedNode(node_id="gone", url="ssh://gone", is_manager=True))
        file.named("prod").put(SavedNode(node_id="m2", url="ssh://pi@two"))
    two.error = "no quorum"
    await reached()
    assert saved("prod").node("gone")
    two.error = ""
    await reached()
    assert saved("prod").manager_urls == [
        "ssh://root@m1",
        "ssh://pi@two",
        "ssh://root@192.0.2.3",
    ]
    del two.nodes["m3"]
    await reached()
    assert saved("prod").manager_urls == ["ssh://root@m1", "ssh://pi@two"]


@pytest.mark.parametrize("address", ["-oProxyCommand=x", "a b", "x@y", "h/p", "", "127.0.0.1"])
async def test_unusable_address_of_a_manager_is_not_saved(two, address):
    two.nodes = {"m1": THREE["m1"], "m2": ("manager", address)}
    await reached()
    assert saved("prod").manager_urls == ["ssh://root@m1"]


async def test_learned_address_in_another_cluster_gets_no_command(hosts, two):
    await reached()
    hosts.stop(*THREE)
    hosts.start(FakeCluster("O", {"other": THREE["m2"]}))
    with pytest.raises(Unavailable, match="is no longer in the cluster"):
        await reached()


@pytest.mark.parametrize(
    ("label", "name"), [("shop", "shop"), ("staging", "staging-2"), ("a; b", "m1"), ("", "m1")]
)
def test_connect_saves_a_cluster_under_its_own_name(hosts, label, name):
    hosts.start(FakeCluster("S", {"s1": ("manager", "192.0.2.9")}), "staging")
    cluster = hosts.start(FakeCluster("P", THREE, labels={NAME_LABEL: label}))
    assert main(["cluster", "connect", "pi@m1:2222"]) == 0
    assert saved(name).manager_urls[1] == "ssh://pi@192.0.2.2:2222"
    assert cluster.labels == {NAME_LABEL: label}


def test_connect_names_only_a_cluster_that_has_no_name(hosts):
    cluster = hosts.start(FakeCluster("P", THREE, labels={"a": "b"}))
    for name in ("prod", "mine"):
        assert main(["cluster", "connect", "m1", "--name", name]) == 0
        assert saved(name).id == "P"
        assert cluster.labels == {"a": "b", NAME_LABEL: "prod"}


@pytest.fixture
def deploy(tmp_path, monkeypatch):
    """Return a function that deploys a folder on a terminal, and returns the questions."""
    folder = tmp_path / "shop"
    folder.mkdir()
    monkeypatch.setattr(consent, "has_terminal", lambda: True)

    async def run(flags="", *, agrees=True):
        asked = []

        async def confirm(lines, **_):
            asked.extend(lines)
            if not agrees:
                raise FailedPrecondition("cancelled")

        monkeypatch.setattr(consent, "confirm", confirm)
        arguments = parsed(f"deploy {flags}")
        async with connect_as_asked(arguments) as client:
            visit = await check_cluster(client, folder, arguments)
            visit.remember()
        assert not list(folder.iterdir())
        return "".join(asked)

    return run


async def test_folder_that_went_elsewhere_is_confirmed_before_the_default_gets_it(two, deploy):
    assert not await deploy("--cluster staging")
    with pytest.raises(FailedPrecondition):
        await deploy(agrees=False)
    assert "to the cluster staging, and now goes to prod" in await deploy()
    assert not await deploy()


async def test_unreadable_record_of_folders_stops_the_deploy(two, deploy):
    await deploy("--cluster staging")
    (record := last_cluster._file()).unlink()
    record.mkdir()  # root may read any file
    with pytest.raises(FailedPrecondition, match="cannot tell to which cluster"):
        await deploy()


async def test_cluster_from_the_environment_is_confirmed_once(two, deploy, monkeypatch):
    asked = []
    for name in ("staging", "prod") * 2:
        monkeypatch.setenv("SHOAL_CLUSTER", name)
        asked.append(bool(await deploy()))
    assert asked == [False, True, False, False]


async def test_script_stops_before_the_default_cluster_gets_the_folder(
    two, deploy, monkeypatch
):
    monkeypatch.setattr(consent, "has_terminal", lambda: False)
    monkeypatch.setattr(consent, "controlling_terminal", nullcontext)
    await deploy("--cluster staging")
    for flags in ("", "--accept other-project"):
        with pytest.raises(FailedPrecondition, match=r"(?s)--cluster staging.*other-cluster"):
            await deploy(flags)
    await deploy("--accept other-cluster")
    await deploy()


async def test_name_that_now_means_another_cluster_is_confirmed(hosts, two, deploy):
    await deploy("--cluster prod")
    with edit_clusters() as file:
        file.named("prod").name = "old"
    hosts.start(FakeCluster("N", {"n1": ("manager", "192.0.2.7")}), "prod")
    assert "now goes to prod" in await deploy("--cluster prod")


@pytest.mark.parametrize("flags", ["-H ssh://m1", "--cluster prod", "--yes", "--dry-run"])
async def test_flag_gets_a_warning_and_no_question(two, deploy, capsys, flags):
    await deploy("--cluster staging")
    assert not await deploy(flags)
    assert "warning: this folder was last deployed to" in capsys.readouterr().err


async def test_clusters_are_compared_by_identity(hosts, two, deploy):
    await deploy()
    with edit_clusters() as file:
        file.named("prod").name = file.default = "renamed"
    assert not await deploy()
    hosts.start(FakeCluster("P", {"c1": ("manager", "192.0.2.7")}, recreation="x"), "prod")
    assert "from a backup" in await deploy()


async def test_restore_saves_the_host_and_lists_what_still_points_to_old_ones(
    hosts, two, capsys
):
    await reached()
    hosts.stop(*THREE)
    token = {"Name": "shop-ci", "Role": "deployer", "Apps": ["shop"], "CreatedBy": ""}
    token |= {"Created": "2026-01-01T00:00:00Z", "Expires": None}
    host = {"Name": "new", "Address": "", "State": "starting"}
    answers = {
        "/shoal/v1/access/tokens": [token],
        FLOATING_IP_STATUS.path(): {},
        SOURCE_LIST.path(): [],
        "/shoal/v1/ingress": {
            "On": True,
            "Hosts": [
                host | {"PublicAddresses": ["192.0.2.50"]},
                host | {"PublicAddresses": ["192.0.2.1"], "State": "down"},
            ],
            "Routes": [{"URL": "https://shop.example.com/a", "Service": "s", "Tasks": 1}],
        },
    }
    hosts.start(FakeCluster("P", {"new": ("manager", "192.0.2.50")}, answers=answers))
    async with connect_as_asked(parsed("restore file -H ssh://new")) as client:
        await conclude_restore(client)
    said = capsys.readouterr().out
    assert "shop-ci" in said
    assert "shop.example.com to 192.0.2.50." in said
    assert saved("prod").manager_urls == ["ssh://new"]
    assert await reached() == "ssh://new"
