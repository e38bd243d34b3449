"""The URLs that a git job accepts, and those of submodules."""

import pytest

from shoal.model.errors import InvalidArgument
from shoal.model.git.addresses import parse_address


@pytest.mark.parametrize(
    ("url", "server"),
    [
        ("git@Example.com:acme/shop.git", ("ssh", "example.com", 22)),
        ("git://host/shop", ("git", "host", 9418)),
        ("nas:/srv/shop", ("ssh", "nas", 22)),
        ("git@host:2222/shop.git", ("ssh", "host", 22)),
        ("ssh://git@[2001:db8::1]:2222/~me/shop", ("ssh", "2001:db8::1", 2222)),
        ("https://me@example.com/a/b%20c", ("https", "example.com", 443)),
        ("http://192.0.2.1:3000/a.git", ("http", "192.0.2.1", 3000)),
    ],
)
def test_address_names_its_server(url, server):
    assert parse_address(url).server == server


@pytest.mark.parametrize(
    "url",
    [
        *("", "/srv/shop.git", "./a:b", "file:///srv/shop", "ftp://host/shop", "ext::true"),
        *("--upload-pack=true", "-oProxyCommand=true:a", "ssh://-oX/a", "ssh://-u@host/a"),
        *("host:--option", "host:", "https://host", "https://me:hunter2@host/a", "h:a\nb"),
        *("https://one\\@other/a", "https://one#@other/a", "ssh://a%40b/c", "fd::0"),
        *("ssh://host/a@[other]/b", "ssh://host/a%40%5Bother%5D/b", "ssh://other%2F@host/a"),
    ],
)
def test_other_urls_are_refused_without_being_quoted(url):
    with pytest.raises(InvalidArgument, match="must be git@HOST:PATH") as refusal:
        parse_address(url)
    assert "hunter2" not in str(refusal.value)


@pytest.mark.parametrize(
    ("parent", "url", "joined"),
    [
        ("git@host:acme/shop.git", "../../other/lib", "git@host:other/lib"),
        ("ssh://git@host:2222/acme/shop/", "../lib.git", "ssh://git@host:2222/acme/lib.git"),
        ("https://host/shop", "./lib", "https://host/shop/lib"),
        ("https://host/shop", "../../../other/lib", "https://host/other/lib"),
        ("git@host:shop", "https://other/lib", "https://other/lib"),
    ],
)
def test_relative_submodule_stays_on_the_server(parent, url, joined):
    assert parse_address(parent).join(url).url == joined
