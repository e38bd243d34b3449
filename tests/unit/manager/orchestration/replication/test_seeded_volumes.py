"""A replicated volume that holds project files."""

from manager.apps.volumes.bind_volumes import nodes_with
from manager.dispatcher.assignments import seeded_volumes


def test_only_the_primary_is_asked_about_the_files(cluster, monkeypatch):
    assert [node.id for node in nodes_with(cluster.tables, "data")] == ["n1"]
    monkeypatch.setattr(seeded_volumes, "seed_images", lambda _: ("image",))
    specs = [service.spec for service in cluster.tables.services()]
    asked = seeded_volumes.volumes_to_ask(cluster.tables, specs, "image")
    assert [(node.id, name) for node, name in asked] == [("n1", "data")]
