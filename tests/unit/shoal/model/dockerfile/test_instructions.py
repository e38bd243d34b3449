"""Parsing instructions, and rejecting invalid ones."""

import pytest

from shoal.model.dockerfile.instructions import Instruction, Pair, label_instruction, parse
from shoal.model.dockerfile.lines import parse_line
from shoal.model.errors import InvalidArgument


def read(text: str) -> Instruction:
    return parse(parse_line(text))


@pytest.mark.parametrize(
    ("text", "found", "is_list"),
    [
        ("RUN echo a  b", ("echo a  b",), False),
        ('run ["echo", "a b"]', ("echo", "a b"), True),
        ("RUN [ -e /a ]", ("[ -e /a ]",), False),
        ("RUN []", (), True),
        ("COPY a  b /c", ("a", "b", "/c"), False),
        ('COPY ["a b", "/c"]', ("a b", "/c"), True),
        ("EXPOSE 90 80/udp", ("80/udp", "90"), False),
        ("FROM a:1", ("a:1", ""), False),
        ("FROM a AS Build.1", ("a", "build.1"), False),
        ("ONBUILD RUN x", ("RUN x",), False),
        ("HEALTHCHECK none", ("NONE",), False),
        ("HEALTHCHECK --retries=2 CMD a b", ("CMD-SHELL", "a b"), False),
        ('HEALTHCHECK CMD ["a", "b"]', ("CMD", "a", "b"), True),
        ("WORKDIR /a b", ("/a b",), False),
    ],
)
def test_arguments_are_parsed_in_shell_and_json_form(
    text: str, found: tuple[str, ...], is_list: bool
) -> None:
    instruction = read(text)
    assert (instruction.words, instruction.is_list) == (found, is_list)


def test_env_arg_and_label_pairs_are_parsed() -> None:
    assert read("ENV a=b c='d e'").pairs == (Pair("a", "b"), Pair("c", "'d e'"))
    assert read("ENV a  b c=d").pairs == (Pair("a", "b c=d"),)
    assert read("ARG a b=").pairs == (Pair("a", None), Pair("b", ""))
    assert label_instruction("a", "$b").text == "LABEL a=$b"


@pytest.mark.parametrize(
    ("text", "reason"),
    [
        ("FORM a", r"unknown instruction: FORM \(did you mean FROM\?\)"),
        ("FOO a", "unknown instruction: FOO$"),
        ("FROM\u00a0a", "it has a no-break space"),
        ("FROM a b", "FROM requires either one or three arguments"),
        ("FROM a AS 1b", "invalid name for build stage"),
        ("ENV =", "ENV names can not be blank"),
        ("ENV a", "ENV must have two arguments"),
        ("ENV a=b c", 'can\'t find = in "c"'),
        ("LABEL", "LABEL requires at least one argument"),
        ("ARG =a", "ARG names can not be blank"),
        ("COPY a", "COPY requires at least two arguments"),
        ("COPY --chwon=a b c", "unknown flag: --chwon"),
        ("COPY --from=a --from=b c d", "duplicate flag specified: --from"),
        ("COPY --from a b", "missing a value on flag: --from"),
        ("COPY --link=maybe a b", "expecting boolean value"),
        ("CMD [1]", "arrays must be comprised of strings only"),
        ("SHELL sh -c", "requires the arguments to be in JSON form"),
        ("SHELL []", "SHELL requires at least one argument"),
        ("VOLUME", "VOLUME requires at least one argument"),
        ('VOLUME [""]', "VOLUME specified can not be an empty string"),
        ("ONBUILD ONBUILD RUN a", "Chaining ONBUILD"),
        ("ONBUILD FROM a", "FROM isn't allowed as an ONBUILD trigger"),
        ("HEALTHCHECK NONE a", "takes no arguments"),
        ("HEALTHCHECK RUN a", 'Unknown type "RUN"'),
        ("HEALTHCHECK CMD", "Missing command"),
        ("USER", "USER requires exactly one argument"),
    ],
)
def test_invalid_instruction_is_rejected(text: str, reason: str) -> None:
    with pytest.raises(InvalidArgument, match=reason):
        read(text)
