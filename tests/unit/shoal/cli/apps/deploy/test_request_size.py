"""A project that is too large for one request is refused with the names of its parts."""

import pytest

from shoal.cli.apps.deploy.request import check_size
from shoal.model.api.apps.deploys import DeployRequest
from shoal.model.errors import InvalidArgument


def request_with(keytabs: int) -> DeployRequest:
    document = {
        "secrets": {"keytabs": {"file": "keytabs/"}, "token": {"external": True}},
        "configs": {"rules": {"file": "keytabs.conf"}},
    }
    files = {f"keytabs/{number}": bytes(400_000) for number in range(keytabs)}
    files |= {"keytabs.conf": bytes(300_000), "site.conf": bytes(500_000)}
    return DeployRequest(document=document, files=files)


def test_only_a_request_over_the_limit_is_refused_with_its_largest_parts() -> None:
    check_size(request_with(keytabs=13))
    with pytest.raises(InvalidArgument) as refused:
        check_size(request_with(keytabs=14))
    assert "it takes 8.1 MiB, and a deploy can send 8 MiB" in str(refused.value)
    parts = "secrets.keytabs (5.3 MiB), site.conf (0.5 MiB), configs.rules (0.3 MiB)"
    assert parts in str(refused.value)
