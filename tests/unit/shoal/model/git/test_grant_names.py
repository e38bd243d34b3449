"""Grants as admins type them."""

import pytest

from shoal.model.errors import InvalidArgument
from shoal.model.git.grant_names import parse_grant


@pytest.mark.parametrize(
    ("kind", "typed", "stored"),
    [
        ("host-path", " //srv/My Films/:RO\r\n", "/srv/My Films:ro"),
        ("host-path", "/srv/a=b", "/srv/a=b:rw"),
        ("device", "/dev/dri:wr", "/dev/dri:rw"),
        ("device", "nvidia.com/gpu=all", "nvidia.com/gpu=all"),
        ("volume", "shop-postgres", "shop-postgres:rw"),
        ("login", "postgres", "docker.io/library/postgres"),
        ("login", "index.docker.io/acme/shop", "docker.io/acme/shop"),
        ("login", "r.test:5000/shop", "r.test:5000/shop"),
    ],
)
def test_grant_is_stored_in_one_form(kind, typed, stored):
    assert parse_grant(kind, typed).argument == stored
    assert parse_grant(kind, stored).argument == stored


@pytest.mark.parametrize(
    ("kind", "texts"),
    [
        (
            "host-path",
            ["", "./a", "/a/../b", "/a/*", "/a:/b:ro", "/a:z", "/{{.Node.ID}}", "/a" * 200],
        ),
        ("device", ["/dev/a:ro", "sda"]),
        ("volume", ["/srv", "a:/data", "a\nb"]),
        ("login", ["r.test", "r.test:5000", "r.test/a:1", "r.test/*", "https://r.test/a"]),
        ("network", ["host"]),
    ],
)
def test_inexact_grant_is_refused(kind, texts):
    for text in texts:
        with pytest.raises(InvalidArgument):
            parse_grant(kind, text)
