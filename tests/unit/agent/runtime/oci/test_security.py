"""Security options are read as Docker reads them."""

import pytest

from agent.runtime.oci.security import Security, security
from shoal.model.errors import InvalidArgument


def test_what_the_options_say_together() -> None:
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


def test_a_profile_keeps_its_colons() -> None:
    assert security(['seccomp={"a": "b=c"}']).seccomp == '{"a": "b=c"}'


@pytest.mark.parametrize(
    ("option", "sentence"),
    [
        ("x", 'invalid --security-opt 1: "x"'),
        ("x=1", 'invalid --security-opt 2: "x=1"'),
        ("writable-cgroups=potato", 'invalid --security-opt 2: "writable-cgroups=potato"'),
    ],
)
def test_what_there_is_not(option: str, sentence: str) -> None:
    with pytest.raises(InvalidArgument, match=sentence):
        security([option])


def test_what_needs_a_module_of_the_kernel() -> None:
    options = {"SELinux": "label=type:svirt_apache_t", "AppArmor": "apparmor:mine"}
    assert security(options.values()).lsm_options == options
