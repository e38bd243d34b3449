"""`shoal env import` reads what `shoal env ls --reveal` prints."""

from datetime import UTC, datetime

import pytest

from shoal.cli.settings.listed_values import HEADINGS, HIDDEN, listed_values
from shoal.cli.tables import print_json, print_table
from shoal.model.api.apps.settings import Setting
from shoal.model.errors import InvalidArgument

VALUES = {"A": "two  words $HOME # 'x'", "EMPTY": "", "LONGER_NAME": "größe=1"}


def table(capsys, values: dict[str, str]) -> str:
    print_table(HEADINGS, ((*row, "web (pending)", "2 hours ago") for row in values.items()))
    return capsys.readouterr().out


@pytest.mark.parametrize("line_end", ["\n", "\r\n", "\n\n"])
def test_table_is_read_back(capsys, line_end: str) -> None:
    assert listed_values(table(capsys, VALUES).replace("\n", line_end), "f") == VALUES


def test_json_is_read_back_exactly(capsys) -> None:
    print_json(
        [Setting(name="KEY", value=" a\nb ", updated_at=datetime(2026, 1, 1, tzinfo=UTC))]
    )
    assert listed_values(capsys.readouterr().out, "f") == {"KEY": " a\nb "}
    assert listed_values("NAME=VALUE\n", "f") is None


@pytest.mark.parametrize("value", ["hush\nhush", "hush" * 600, HIDDEN], ids=len)
def test_value_that_the_table_has_altered_is_refused(capsys, value: str) -> None:
    with pytest.raises(InvalidArgument, match="--reveal") as raised:
        listed_values(table(capsys, {"KEY": value}), "f")
    assert "hush" not in str(raised.value)


def test_edited_row_is_refused(capsys) -> None:
    with pytest.raises(InvalidArgument, match="row 1 is not aligned"):
        listed_values(table(capsys, VALUES).replace("two", "three"), "f")
