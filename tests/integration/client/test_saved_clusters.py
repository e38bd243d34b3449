"""The file of saved clusters, and which connection wins."""

import pytest

from shoal.cli.__main__ import main
from shoal.cli.client.endpoint import find_default_cluster
from shoal.cli.client.saved_clusters import (
    SavedCluster,
    SavedNode,
    clusters_file,
    edit_clusters,
)
from tests.integration.client.ssh_server import write_program


@pytest.fixture
def environment(tmp_path, monkeypatch):
    monkeypatch.setenv("XDG_CONFIG_HOME", str(tmp_path))
    for name in ("DOCKER_HOST", "DOCKER_CONTEXT"):
        monkeypatch.delenv(name, raising=False)
    with edit_clusters() as saved:
        for name in ("prod", "staging"):
            node = SavedNode(node_id=name, url=f"ssh://root@{name}", is_manager=True)
            saved.clusters.append(SavedCluster(name=name, id=name, nodes=[node]))
        saved.default = "prod"
    return {"XDG_CONFIG_HOME": str(tmp_path)}


def test_flags_and_variables_override_the_default_cluster(environment):
    assert find_default_cluster("", "", environment).name == "prod"
    assert find_default_cluster("unix:///x", "", environment) is None
    assert find_default_cluster("", "default", environment) is None
    for name in ("DOCKER_HOST", "DOCKER_CONTEXT"):
        assert find_default_cluster("", "", environment | {name: "x"}) is None
        assert find_default_cluster("", "", environment | {name: ""}).name == "prod"


def test_default_cluster_can_be_switched_unset_and_forgotten(environment, capsys):
    assert main(["cluster", "use", "Staging"]) == 0
    assert "shoal-staging --docker host=ssh://root@staging" in capsys.readouterr().out
    assert find_default_cluster("", "", environment).name == "staging"
    assert main(["cluster", "use", "--none"]) == 0
    assert find_default_cluster("", "", environment) is None
    assert main(["-H", "ssh://prod", "cluster", "forget", "prod"]) == 1
    assert main(["cluster", "forget", "prod"]) == 0
    assert main(["cluster", "use", "prod"]) == 1
    assert "no saved cluster is named 'prod'" in capsys.readouterr().err


@pytest.mark.parametrize(
    ("version", "path"),
    [
        ("Docker version 24.0.0", "/run/shoal/docker.sock"),
        ("Docker version 20.10.24+dfsg1", ""),
    ],
)
def test_printed_context_names_shoals_socket_if_docker_accepts_it(
    environment, tmp_path, monkeypatch, capsys, version, path
):
    write_program(tmp_path / "bin/docker", f"echo {version}")
    monkeypatch.setenv("PATH", str(tmp_path / "bin"))
    with edit_clusters() as saved:
        saved.identity_files["prod"] = "/my keys/prod.pem"
    assert main(["cluster", "use", "prod"]) == 0
    printed = capsys.readouterr().out
    assert f"--docker host=ssh://root@prod{path}\n" in printed
    assert "\n  ssh-add '/my keys/prod.pem'" in printed
    assert ("also has Docker Engine" in printed) == (not path)


def test_edited_file_is_read_and_a_damaged_one_is_named(environment, capsys):
    path = clusters_file(environment)
    path.write_bytes(b"\xef\xbb\xbf" + path.read_bytes().replace(b"\n", b"\r\n"))
    assert find_default_cluster("", "", environment).name == "prod"
    path.write_text("{")
    assert main(["cluster", "ls"]) == 1
    assert str(path) in capsys.readouterr().err
    assert find_default_cluster("unix:///x", "", environment) is None
