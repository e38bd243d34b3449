"""The cases that need root are in `tests/integration/sandbox/test_privileges.py`."""

from shoal.common.linux.privileges import missing_privileges


def test_user_other_than_root_is_advised_to_use_sudo(monkeypatch):
    monkeypatch.setattr("os.geteuid", lambda: 1000)
    assert "needs root; run the command with sudo" in missing_privileges()


def test_other_system_is_advised_to_use_a_virtual_machine(monkeypatch):
    monkeypatch.setattr("sys.platform", "darwin")
    assert "needs Linux; use a virtual machine" in missing_privileges()
