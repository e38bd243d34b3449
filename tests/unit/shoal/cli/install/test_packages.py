"""`shoal install` on a host from pip or a checkout: only a floating IP needs keepalived."""

from pathlib import Path

import pytest

from shoal.cli.install import packages
from shoal.model.errors import FailedPrecondition


class Apt:
    """Installs all of the given packages, or none."""

    def __init__(self) -> None:
        self.installed = {"etcd-server", *packages.HOST_PACKAGES} - {"keepalived"}
        self.unavailable: set[str] = set()

    def install(self, names: list[str]) -> None:
        if self.unavailable & {*names}:
            raise FailedPrecondition(f"apt-get could not install {' '.join(names)}")
        self.installed |= {*names}


@pytest.fixture
def apt(monkeypatch: pytest.MonkeyPatch) -> Apt:
    found = Apt()
    monkeypatch.setattr(packages, "install_packages", found.install)
    monkeypatch.setattr(packages, "_installed", found.installed.copy)
    monkeypatch.setattr(packages, "find_keepalived", lambda: None)
    monkeypatch.setattr(packages, "is_packaged", lambda: False)
    monkeypatch.setattr(packages.shutil, "which", lambda name: f"/usr/bin/{name}")
    return found


def install(*extra: str) -> None:
    for step in packages.package_steps(extra):
        step.action()


def test_host_of_an_earlier_release_gets_keepalived(apt: Apt, capsys) -> None:
    install()
    assert ("keepalived" in apt.installed, capsys.readouterr().err) == (True, "")


@pytest.mark.parametrize("missing", [(), ("restic",)])
def test_installation_goes_on_without_keepalived(apt: Apt, missing, capsys) -> None:
    apt.installed.difference_update(missing)
    apt.unavailable = {"keepalived"}
    install()
    assert "restic" in apt.installed
    assert "only a floating IP needs" in capsys.readouterr().err


@pytest.mark.parametrize(("name", "extra"), [("restic", ()), ("keepalived", ("keepalived",))])
def test_needed_or_requested_package_fails_the_installation(apt: Apt, name, extra) -> None:
    apt.installed.discard(name)
    apt.unavailable = {name}
    with pytest.raises(FailedPrecondition, match=name):
        install(*extra)


def test_keepalived_from_another_source_keeps_its_unit(apt: Apt, monkeypatch) -> None:
    """Installing the package would disable `keepalived.service`."""
    monkeypatch.setattr(packages, "find_keepalived", lambda: Path("/usr/local/sbin/keepalived"))
    install()
    assert "keepalived" not in apt.installed


def test_installation_goes_on_without_git(apt: Apt, capsys) -> None:
    apt.installed -= {"git", "openssh-client"}
    apt.unavailable = {"git", "openssh-client", "keepalived"}
    install()
    assert "git, which only a deploy from git needs" in capsys.readouterr().err
