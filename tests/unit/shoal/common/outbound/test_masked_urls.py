"""Masking credentials in URLs."""

import pytest

from shoal.common.outbound.masked_urls import mask_credentials, mask_passwords


@pytest.mark.parametrize(
    ("url", "shown"),
    [
        ("http://me:secret@a.example/b", "http://me:xxxxx@a.example/b"),
        ("http://me:sec@ret@a.example/b@c", "http://me:xxxxx@a.example/b@c"),
        ("http://:secret@a.example", "http://:xxxxx@a.example"),
        ("//me:sec?ret#@nas.lan/a", "//me:xxxxx@nas.lan/a"),
        ("http://me@a.example:80/b:c@d", "http://me@a.example:80/b:c@d"),
        ("http://a.example:80/?b=c@d", "http://a.example:80/?b=c@d"),
        ("//a:secret@nas/a of //b:secret@nas", "//a:xxxxx@nas/a of //b:xxxxx@nas"),
    ],
)
def test_passwords_are_masked(url: str, shown: str) -> None:
    assert mask_passwords(url) == shown


@pytest.mark.parametrize(
    ("address", "shown"),
    [
        ("http://me:secret@p.example:1", "http://xxxxx:xxxxx@p.example:1"),
        ("http://me:sec/r@t@p.example:1", "http://xxxxx:xxxxx@p.example:1"),
        ("http://me@p.example", "http://xxxxx:xxxxx@p.example"),
        ("me:secret@p.example", "xxxxx:xxxxx@p.example"),
        ("http://p.example", "http://p.example"),
        ("http://@p.example", "http://@p.example"),
        ("", ""),
    ],
)
def test_proxy_username_and_password_are_masked(address: str, shown: str) -> None:
    assert mask_credentials(address) == shown
