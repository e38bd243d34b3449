"""The configuration of a newly created image."""

from agent.images.image_maker import Draft, compose_config
from shoal.model.container import ContainerConfig

NOW = "2026-01-02T03:04:05Z"
BASE = {
    "architecture": "arm",
    "variant": "v7",
    "os": "linux",
    "author": "another",
    "container": "gone",
    "rootfs": {"type": "layers", "diff_ids": ["sha256:a"]},
    "history": [{"created_by": "first"}],
}


def test_config_extends_base_image() -> None:
    config = ContainerConfig(cmd="run", hostname="h", env=("A=1",), image="x", labels={})
    draft = Draft(config=config, base="sha256:b", author="me", created_by="sh")
    assert compose_config(draft, BASE, ["sha256:c"], NOW) == {
        "architecture": "arm",
        "variant": "v7",
        "os": "linux",
        "author": "me",
        "created": NOW,
        "config": {"Cmd": ["run"], "Env": ("A=1",)},
        "rootfs": {"type": "layers", "diff_ids": ["sha256:a", "sha256:c"]},
        "history": [
            {"created_by": "first"},
            {"created": NOW, "created_by": "sh", "author": "me"},
        ],
    }


def test_commit_without_changes_adds_empty_layer_to_history() -> None:
    made = compose_config(Draft(config=ContainerConfig(), comment="why"), BASE, [], NOW)
    assert made["rootfs"]["diff_ids"] == ["sha256:a"]
    assert made["history"][-1] == {"created": NOW, "comment": "why", "empty_layer": True}


def test_config_without_base_has_only_new_layer() -> None:
    made = compose_config(Draft(config=ContainerConfig()), {"os": "linux"}, ["sha256:c"], NOW)
    assert made["os"] == "linux"
    assert made["rootfs"]["diff_ids"] == ["sha256:c"]
