"""`shoal doctor` on a laptop points to the commands that check the default cluster."""

from shoal.cli.client.saved_clusters import SavedCluster, edit_clusters
from shoal.cli.doctor.command import laptop_hint


def test_hint_needs_a_default_cluster_and_a_machine_that_is_no_host(tmp_path):
    environment, state = {"HOME": str(tmp_path)}, tmp_path / "state"
    assert laptop_hint(state, environment) == ""
    with edit_clusters(environment) as saved:
        saved.clusters, saved.default = [SavedCluster(name="prod")], "prod"
    assert "cluster prod and its mesh, run `shoal cluster status`" in laptop_hint(
        state, environment
    )
    state.mkdir()
    assert laptop_hint(state, environment) == ""
