"""The value of SHOAL_TOKEN survives pasting, and a damaged one is recognized."""

import re

import pytest

from shoal.model.access.token_format import Token, format_token, parse_token
from shoal.model.errors import InvalidArgument

TOKEN = Token(
    name="ci",
    addresses=("a.test",),
    port=2385,
    expires=None,
    ca="a",
    certificate="b",
    key="hush",
)
TEXT = format_token(TOKEN)


def test_token_is_one_word_that_ci_systems_can_mask() -> None:
    assert re.fullmatch(r"[\w-]+", TEXT, re.ASCII)
    assert "hush" not in repr(TOKEN)


@pytest.mark.parametrize(
    "pasted",
    [
        f" {TEXT}\r\n",
        f"{TEXT[:40]}\n  {TEXT[40:]}",
        f'\ufeff"{TEXT}"',
        f"SHOAL_TOKEN='{TEXT}'",
        f'export LOGIN="{TEXT}"\r\n',
        f"\u201c{TEXT[:40]}\u200b{TEXT[40:]}\u201d",
        f"{TEXT}==",
        f"\xa0{TEXT}\u200b",
    ],
)
def test_pasted_token_is_read(pasted: str) -> None:
    assert parse_token(pasted) == TOKEN


def test_every_truncation_is_reported_without_the_value() -> None:
    for text in (
        *(TEXT[:end] for end in range(7, len(TEXT))),
        TEXT * 2,
        f"{TEXT[:30]}é{TEXT[31:]}",
    ):
        with pytest.raises(InvalidArgument, match="truncated or damaged") as raised:
            parse_token(text)
        assert TEXT[7:20] not in str(raised.value)


@pytest.mark.parametrize(
    ("text", "cause"),
    [
        (" \n", "set but empty"),
        ("$SHOAL_TOKEN", "does not begin with"),
        (TEXT * 999, "too long"),
    ],
    ids=("empty", "unexpanded", "long"),
)
def test_other_value_is_refused_with_its_cause(text: str, cause: str) -> None:
    with pytest.raises(InvalidArgument, match=cause):
        parse_token(text)
