"""Saving and loading `roles.json`."""

from pathlib import Path

from shoal.supervisor.desired_processes import (
    DesiredProcesses,
    EtcdCommand,
    load_desired_processes,
    save_desired_processes,
)


def test_a_host_without_roles_is_a_worker(tmp_path: Path) -> None:
    assert load_desired_processes(tmp_path / "roles.json") == DesiredProcesses(
        manager=False, etcd=None
    )


def test_roles_round_trip_through_the_file(tmp_path: Path) -> None:
    file = tmp_path / "roles.json"
    roles = DesiredProcesses(manager=True, etcd=EtcdCommand(("etcd", "--name=a"), {"A": "b"}))
    save_desired_processes(file, roles)
    assert load_desired_processes(file) == roles


def test_damaged_file_leaves_roles_to_agent(tmp_path: Path) -> None:
    file = tmp_path / "roles.json"
    file.write_text("{")
    assert load_desired_processes(file) == DesiredProcesses()
    assert not file.exists()


def test_saving_roles_uses_preallocated_disk_space(tmp_path: Path) -> None:
    """So a manager can leave the cluster even if the disk is full."""
    file, spare = tmp_path / "roles.json", tmp_path / "roles.json.new"
    save_desired_processes(
        file, DesiredProcesses(manager=True, etcd=EtcdCommand(("etcd", "x" * 2000)))
    )
    before, room = spare.stat().st_ino, spare.stat().st_size
    save_desired_processes(file, DesiredProcesses())
    assert file.stat().st_ino == before
    assert file.stat().st_size == room
    assert load_desired_processes(file) == DesiredProcesses()
