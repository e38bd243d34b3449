"""Security options are read as Docker reads them."""

import pytest

from agent.runtime.oci.spec.security import Security, security
from shoal.model.errors import InvalidArgument


def test_security_options_are_parsed_and_combined() -> None:
    assert security(None) == Security()
    assert security(["no-new-privileges", "writable-cgroups"]) == Security(
        no_new_privileges=True, writable_cgroups=True
    )
    assert security(["no-new-privileges:false", "writable-cgroups=0"]) == Security(
        writable_cgroups=False
    )
    assert security(["label=disable", "disable"]) == Security()
    assert security(["apparmor:unconfined"]) == Security(apparmor="unconfined")
    assert security(["systempaths=unconfined"]).unconfined_paths


def test_seccomp_profile_keeps_its_colons() -> None:
    assert security(['seccomp={"a": "b=c"}']).seccomp == '{"a": "b=c"}'


@pytest.mark.parametrize(
    ("option", "sentence"),
    [
        ("x", 'invalid --security-opt 1: "x"'),
        ("x=1", 'invalid --security-opt 2: "x=1"'),
        ("writable-cgroups=potato", 'invalid --security-opt 2: "writable-cgroups=potato"'),
    ],
)
def test_unknown_or_invalid_option_is_rejected(option: str, sentence: str) -> None:
    with pytest.raises(InvalidArgument, match=sentence):
        security([option])


def test_selinux_and_apparmor_options_are_listed_by_lsm() -> None:
    options = {"SELinux": "label=type:svirt_apache_t", "AppArmor": "apparmor:mine"}
    assert security(options.values()).lsm_options == options
