"""`KEY=VALUE` flags of `shoal host`."""

import argparse

import pytest

from shoal.supervisor.command import add_arguments


def parse(*words: str) -> argparse.Namespace:
    parser = argparse.ArgumentParser()
    add_arguments(parser)
    return parser.parse_args(words)


def test_repeated_key_value_flags_are_collected(capsys: pytest.CaptureFixture[str]) -> None:
    flag = "--credential-helpers"
    assert parse().credential_helpers is None  # so that the config file's value applies
    found = parse(flag, "r.example=ecr-login", f"{flag}=default=pass").credential_helpers
    assert found == {"r.example": "ecr-login", "default": "pass"}
    with pytest.raises(SystemExit):
        parse(flag, "ecr-login")
    assert f"{flag}: ecr-login is not REGISTRY=NAME" in capsys.readouterr().err
