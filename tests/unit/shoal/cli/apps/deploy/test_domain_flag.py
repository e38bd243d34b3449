"""How `--domain` is parsed, and which service it applies to."""

from pathlib import Path

import pytest

from shoal.cli.apps.deploy.domain_flag import parse_domain_flags
from shoal.cli.compose.project import Project
from shoal.model.compose.domain_key import WIRE_DOMAIN_KEY
from shoal.model.errors import InvalidArgument


def project(**keys: str) -> Project:
    services = {name: dict.fromkeys(words.split()) for name, words in keys.items()}
    return Project(name="shop", directory=Path(), document={"services": services})


@pytest.mark.parametrize(
    ("given", "service"),
    [
        (project(only=""), "only"),
        (project(web="", proxy=WIRE_DOMAIN_KEY), "proxy"),
        (project(web="", db="ports"), "web"),
        (project(api="build expose", worker="build", db="ports"), "api"),
    ],
)
def test_obvious_web_service_gets_the_domains(given: Project, service: str) -> None:
    assert parse_domain_flags(given, ["a.test", "b.test/x=y"], ()) == {
        service: "a.test,b.test/x=y"
    }


def test_service_on_port_80_is_chosen_before_web() -> None:
    port = {"target": 80, "published": "80", "protocol": "tcp"}
    admin = {"ports": [port | {"host_ip": "127.0.0.1"}]}
    services = {"web": {}, "nginx": {"ports": [port]}, "admin": admin}
    given = Project(name="shop", directory=Path(), document={"services": services})
    assert parse_domain_flags(given, ["a.test"], ()) == {"nginx": "a.test"}


def test_explicit_service_overrides_the_guess() -> None:
    both = project(web="", api="")
    assert parse_domain_flags(both, ["a.test"], ["api"]) == {"api": "a.test"}
    assert parse_domain_flags(both, ["None", "api=a.test"], ()) == {"web": "", "api": "a.test"}


@pytest.mark.parametrize(
    ("flag", "sentence"),
    [
        ("a.test", "get the domain .app, db.: use --domain SERVICE=a.test"),
        ("wbe=a.test", "no service wbe, only app, db"),
        ("app=https://a.test", "looks like a URL"),
        ("", "use DOMAIN"),
    ],
)
def test_ambiguous_or_invalid_flag_is_rejected(flag: str, sentence: str) -> None:
    with pytest.raises(InvalidArgument, match=sentence):
        parse_domain_flags(project(app="", db="ports"), [flag], ())
