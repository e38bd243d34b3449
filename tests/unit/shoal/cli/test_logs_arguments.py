"""Names may stand between options, and a date's time zone is never a surprise."""

import argparse
import time
from collections.abc import Iterator

import pytest

from shoal.cli.apps.tasks import logs
from shoal.cli.help.parser import Parser


def parsed(*words: str) -> argparse.Namespace:
    parser = Parser(prog="shoal")
    logs.add_arguments(parser.add_subparsers().add_parser("logs"))
    return parser.parse(["logs", *words])


@pytest.fixture(autouse=True)
def _reset_zone() -> Iterator[None]:
    yield
    time.tzset()


@pytest.mark.parametrize(
    "words", ["web -f db job", "web -n 5 db -f job", "-f web db -t job", "web db job -f"]
)
def test_options_may_stand_between_names(words: str) -> None:
    arguments = parsed(*words.split())
    assert (arguments.target, arguments.follow) == (["web", "db", "job"], True)


def test_unknown_option_between_names_is_refused(capsys: pytest.CaptureFixture[str]) -> None:
    with pytest.raises(SystemExit):
        parsed("web", "-f", "db", "--folow")
    assert "unrecognized option --folow; did you mean --follow?" in capsys.readouterr().err


@pytest.mark.parametrize(
    ("zone", "text", "note"),
    [
        ("Europe/Berlin", "2026-01-05", "2026-01-05 01:00 CET"),
        ("Europe/Berlin", "2026-07-05 14:30", "2026-07-05 16:30 CEST"),
        ("Europe/Berlin", "2026-01-05T14:30:00Z", ""),
        ("Europe/Berlin", "yesterday 18:00", ""),
        ("Europe/Berlin", "2h", ""),
        ("UTC", "2026-01-05", ""),
    ],
)
def test_date_that_is_read_as_utc_is_shown_in_local_time(
    zone: str, text: str, note: str, capsys: pytest.CaptureFixture[str]
) -> None:
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv("TZ", zone)
        patch.setattr(logs, "run_with_client", lambda *_: 0)
        time.tzset()
        logs.run(parsed("--until", text))
    said = capsys.readouterr().err
    assert (note in said and "UTC" in said) if note else not said
