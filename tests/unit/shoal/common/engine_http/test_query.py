"""Invalid query values, and patterns that would hang the server."""

import json

import pytest

from shoal.common.engine_http.query import number, parse_filters
from shoal.model.errors import InvalidArgument

DEEP = "[" * 500_000  # from Python 3.14, only the size of the stack limits the depth


@pytest.mark.parametrize("text", ["", "null", "{}", '{"name":null}', '{"name":[]}'])
def test_empty_filter_matches_everything(text: str) -> None:
    assert parse_filters(text, {"name"}).pattern("name", "web")


@pytest.mark.parametrize(
    ("text", "sentence"),
    [
        ("{", "invalid filter: "),
        ("[]", "an object is needed"),
        (DEEP, "nested too deeply"),
        ('{"x":{"a":true}}', "invalid filter 'x'"),
        ('{"name":"a"}', "invalid filter 'name'"),
        ('{"name":{"a":1}}', "invalid filter 'name'"),
        ('{"name":[1]}', "invalid filter 'name'"),
    ],
)
def test_malformed_filters_are_rejected(text: str, sentence: str) -> None:
    with pytest.raises(InvalidArgument, match=sentence):
        parse_filters(text, {"name"})


def test_invalid_filter_values_are_rejected() -> None:
    filters = parse_filters('{"mode":["a","x"],"exited":["-1","x"]}', {"mode", "exited"})
    assert filters.one_of("mode", {"x", "a"}) == ("a", "x")
    assert filters.one_of("type", {"x"}) == ()
    with pytest.raises(InvalidArgument) as refused:
        filters.one_of("mode", {"b", "a"})
    assert str(refused.value) == "invalid filter 'mode=x': it must be a or b"
    assert refused.value.field == "filters.mode"
    with pytest.raises(InvalidArgument, match="'exited=x': an integer is needed"):
        filters.integers("exited")
    assert parse_filters('{"exited":["-1","7"]}', {"exited"}).integers("exited") == (-1, 7)


@pytest.mark.parametrize(
    "pattern", ["(a+)+$", "(a|a)*$", "a*a*a*a*a*$", "a{1,9}" * 9, "a?" * 300]
)
def test_backtracking_pattern_does_not_hang(pattern: str) -> None:
    filters = parse_filters(json.dumps({"name": [f"^(?:{pattern})$"]}), {"name"})
    assert not filters.pattern("name", "a" * 200 + "!")


@pytest.mark.parametrize("pattern", ["(?=a)(a|aa)+$", "a{999999}", "." * 70_000])
def test_too_expensive_pattern_is_rejected(pattern: str) -> None:
    filters = parse_filters(json.dumps({"name": [pattern]}), {"name"})
    with pytest.raises(InvalidArgument, match=r"invalid filter 'name=.*takes too long"):
        filters.pattern("name", "a" * 200 + "!")


@pytest.mark.parametrize(
    ("pattern", "found"),
    [
        ("we", True),
        ("^/?web$", True),
        ("^(api|web)$", True),
        (r"w[e*+{]b", True),
        ("w.*b.*", True),
        (r"\(web\)*", False),
        ("[", False),
        ("^[[:alpha:]]+$", True),
        ("^(?!.*db).*", True),
        ("^(?!we)", False),
        ("(?=.*w)(?=.*b).*", True),
        ("(?=w)" + "w?" * 40, True),
        (r"\pL{999}", False),
        ("|".join(f"^{n}web" for n in range(1000)) + "|^web", True),
        ("(" * 200, False),
        ("a{99999999999}", False),
    ],
)
def test_name_filter_matches_regular_expressions(pattern: str, found: bool) -> None:
    text = json.dumps({"name": [pattern]})
    assert parse_filters(text, {"name"}).pattern("name", "web") is found


@pytest.mark.parametrize("text", ["x", "1e3", "²", "9" * 5000, "--1", "1.5"])
def test_non_integer_is_rejected(text: str) -> None:
    with pytest.raises(InvalidArgument, match=r"limit .* is not an integer"):
        number(text, "limit", 0)


def test_integer_is_parsed_or_defaults() -> None:
    assert (number(None, "limit", 7), number("", "limit", 7), number("-5", "limit", 0)) == (
        7,
        7,
        -5,
    )
