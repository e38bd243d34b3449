"""AppArmor profile selection. `tests/machine` tests the profiles on a real kernel."""

from pathlib import Path

import pytest

from agent.runtime.oci.spec.apparmor import AppArmor
from shoal.model.container import HostConfig
from shoal.model.errors import FailedPrecondition


@pytest.fixture
def profiles(tmp_path: Path) -> Path:
    path = tmp_path / "profiles"
    path.write_text("shoal-default (enforce)\nmy (web) app (complain)\n")
    return path


@pytest.mark.parametrize(
    ("option", "privileged", "expected"),
    [
        ("no-new-privileges", False, "shoal-default"),
        ("no-new-privileges", True, "unconfined"),
        ("apparmor=", False, "shoal-default"),
        ("apparmor=unconfined", False, "unconfined"),
        ("apparmor=docker-default", True, "shoal-default"),
        ("apparmor:my (web) app", True, "my (web) app"),
    ],
)
def test_security_opt_and_privileged_select_profile(
    profiles: Path, option: str, privileged: bool, expected: str
) -> None:
    host = HostConfig(security_opt=(option,), privileged=privileged)
    assert AppArmor(profiles=profiles).profile_for(host) == expected


def test_profile_that_is_not_loaded_is_refused(profiles: Path) -> None:
    with pytest.raises(FailedPrecondition, match="'my' is not loaded"):
        AppArmor(profiles=profiles).profile_for(HostConfig(security_opt=("apparmor=my",)))


def test_missing_default_profile_falls_back_to_unconfined_unless_requested(
    profiles: Path,
) -> None:
    profiles.write_text("")
    apparmor = AppArmor(profiles=profiles, problem="apparmor_parser: not found")
    assert apparmor.profile_for(HostConfig()) == "unconfined"
    with pytest.raises(FailedPrecondition, match="apparmor_parser: not found"):
        apparmor.profile_for(HostConfig(security_opt=("apparmor=docker-default",)))
