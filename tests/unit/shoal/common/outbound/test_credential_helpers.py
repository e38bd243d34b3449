"""Which credential helper is used for a registry."""

from collections.abc import Mapping

import pytest

from shoal.common.outbound.credential_helpers import check_helpers, helper_for
from shoal.model.errors import InvalidArgument


def test_helper_is_found_by_docker_style_registry_name() -> None:
    helpers = {
        "https://index.docker.io/v1/": "hub",
        "R.example:5000": "ecr-login",
        "open.example": "",
        "default": "pass",
    }
    check_helpers(helpers)
    names = ("docker.io", "r.example:5000", "open.example", "r.example")
    assert [helper_for(name, helpers).removeprefix("docker-credential-") for name in names] == [
        "hub",
        "ecr-login",
        "",
        "pass",
    ]
    assert helper_for("r.example", {}) == ""


@pytest.mark.parametrize(
    ("helpers", "sentence"),
    [
        ({"r example": "x"}, "'r example' is neither HOST, HOST:PORT nor \"default\""),
        ({" ": "x"}, "' ' is neither"),
        ({"docker.io": "x", "index.docker.io": "y"}, "are the same registry"),
        ({"r.example": "docker-credential-x"}, "without its prefix: 'x'"),
        ({"r.example": "/bin/x"}, "'/bin/x' must be what follows docker-credential-"),
    ],
)
def test_invalid_helper_config_gets_a_specific_error(
    helpers: Mapping[str, str], sentence: str
) -> None:
    with pytest.raises(InvalidArgument, match=sentence):
        check_helpers(helpers)
