"""Commands and flags of Docker Compose work, or their error says what to use."""

import pytest

from shoal.cli.__main__ import build_parser


def parse(line: str):
    words = line.split()
    return build_parser({words[0]}).parse(words)


@pytest.mark.parametrize(
    "line",
    [
        "run --rm --no-deps --no-TTY -d web ls",
        "exec -d --index 2 --privileged web ls",
        "deploy -d --build --wait",
    ],
)
def test_flags_of_compose_are_accepted(line: str) -> None:
    assert parse(line).detach


def test_flags_after_the_service_belong_to_its_command() -> None:
    assert parse("run web ls -d -v /").program == ["ls", "-d", "-v", "/"]


@pytest.mark.parametrize(
    ("line", "advice"),
    [
        ("down", "'shoal app stop'"),
        ("run -p 80:80 web", "'shoal forward'"),
        ("run -v ./a:/a web", "in the Compose file"),
        ("run --build web", "'shoal deploy' first"),
        ("ps --format json", "use --json"),
    ],
)
def test_error_says_what_to_use_instead(capsys, line: str, advice: str) -> None:
    with pytest.raises(SystemExit):
        parse(line)
    assert advice in capsys.readouterr().err
