import pytest

from shoal.model.formats.numbers import parse_integer, parse_integer_in_range


@pytest.mark.parametrize(
    "text", ["", "-1", "+1", " 1", "1_0", "0x1", "²", "٣", "1.0", "1" * 19, "9" * 5000]
)
def test_non_decimal_text_is_not_an_integer(text: str) -> None:
    assert parse_integer(text) is None


def test_decimal_integers_are_parsed_and_range_checked() -> None:
    assert (parse_integer("0"), parse_integer("080"), parse_integer("9" * 18)) == (
        0,
        80,
        10**18 - 1,
    )
    assert (parse_integer_in_range("5", 1, 5), parse_integer_in_range("6", 1, 5)) == (5, None)
