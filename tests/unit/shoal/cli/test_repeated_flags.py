"""A flag that takes one value refuses a second one, instead of dropping the first."""

import pytest

from shoal.cli.__main__ import build_parser


@pytest.mark.parametrize(
    ("line", "flag"),
    [
        ("secret set key=1 --app shop --app billing", "--app"),
        ("secret set key=1 -a shop --app=billing", "--app"),
        ("secret --app shop set key=1 --app billing", "--app"),
        ("rm shop --cluster staging --cluster production", "--cluster"),
        ("ps -H ssh://a -H ssh://b", "-H"),
        ("host --state /a --state /b", "--state"),
    ],
)
def test_second_value_is_refused(line, flag, capsys) -> None:
    words = line.split()

    with pytest.raises(SystemExit, match="2"):
        build_parser(words[:1]).parse(words)

    assert f"{flag}: given twice with different values" in capsys.readouterr().err


def test_same_value_and_repeatable_flags_pass() -> None:
    parser = build_parser({"secret"})
    line = "secret -a shop set key=1 --app shop --service web --service db"

    arguments = parser.parse(line.split())

    assert (arguments.app_flag, arguments.service) == ("shop", ["web", "db"])
    assert parser.parse(["secret", "ls", "--app", "billing"]).app_flag == "billing"
