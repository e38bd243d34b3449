"""A Dockerfile's lines: directives, comments, continuation, flags."""

import pytest

from shoal.model.dockerfile import lines
from shoal.model.errors import ClusterError, InvalidArgument, Unimplemented


def test_comments_are_dropped_and_continued_lines_joined() -> None:
    text = "# a comment\nFROM a\n\nRUN b \\\n  # no part of it\n  c \\  \n d\n  CMD e\\\\\n"
    found = lines.read_lines(text)
    assert [(line.number, line.name, line.rest) for line in found.lines] == [
        (2, "FROM", "a"),
        (4, "RUN", "b   c  d"),
        (8, "CMD", "e\\\\"),
    ]
    assert not found.warnings


def test_empty_continuation_line_causes_warning() -> None:
    found = lines.read_lines("RUN a \\\n\n b")
    assert found.lines[0].rest == "a  b"
    assert tuple(map(str, found.warnings)) == ("Empty continuation line found in: RUN a  b",)


def test_non_utf_8_text_causes_one_warning() -> None:
    found = lines.read_lines("RUN a\ufffd\nRUN b\ufffd")
    assert tuple(map(str, found.warnings)) == ("This is not UTF-8 text: RUN a\ufffd",)


def test_directives_count_only_at_top_of_file() -> None:
    found = lines.read_lines("# syntax=x\n# escape=`\nRUN a `\nb\\\n")
    assert (found.escape, found.lines[0].rest) == ("`", "a b\\")
    assert lines.read_lines("# why\n# escape=`\nRUN a").escape == "\\"


@pytest.mark.parametrize(
    ("text", "reason"),
    [
        ("", "no instructions"),
        ("# only this", "no instructions"),
        ("# escape=x\nRUN a", "invalid escape token 'x'"),
        ("# escape=`\n# escape=`\nRUN a", "only one escape parser directive"),
        ("RUN " + "a" * 70_000, "greater than max allowed size"),
    ],
)
def test_empty_file_bad_directive_or_long_line_is_rejected(text: str, reason: str) -> None:
    with pytest.raises(InvalidArgument, match=reason):
        lines.read_lines(text)


@pytest.mark.parametrize(
    "text", ["RUN <<EOF\na\nEOF", "COPY <<EOF /a", "ONBUILD RUN cat <<-'E'"]
)
def test_classic_builder_rejects_heredocs(text: str) -> None:
    with pytest.raises(Unimplemented, match="line 1: here-documents"):
        lines.read_lines(text)


@pytest.mark.parametrize(
    "text",
    [
        'RUN echo "a<<b" $((1<<2))',
        'RUN ["a", "<<b"]',
        """RUN echo 'cout << "hi"' > a.cc""",
        "RUN echo 'cout <<hi'",
        'RUN echo "x <<EOF"',
        "RUN echo a \\<<EOF",
        "RUN cat <<< word",
        "RUN cat << EOF",
    ],
)
def test_heredoc_lookalikes_are_ordinary_text(text: str) -> None:
    try:
        found = lines.read_lines(text)
    except ClusterError as error:
        pytest.fail(str(error))
    assert len(found.lines) == 1


def test_flags_are_unquoted() -> None:
    line = lines.parse_line("""COPY --chown='a b' --from=x -- --y /z""")
    assert (line.flags, line.rest) == (("--chown=a b", "--from=x"), "--y /z")


def test_instructions_record_first_and_last_line() -> None:
    text = "FROM a\n\n# note\nRUN b \\\n  # note\n  c\nRUN <<E\nd\nE\nCMD e\n"
    found = lines.read_lines(text, has_heredocs=True).lines
    assert [(line.number, line.last_number) for line in found] == [
        *((1, 1), (4, 6), (7, 9), (10, 10)),
    ]


@pytest.mark.slow
@pytest.mark.timeout(60)
def test_flag_parsing_scales_to_many_flags() -> None:
    """The time is linear in their number, not quadratic."""
    rows = "".join("--mount=a " * 5000 + "\\\n" for _ in range(40))
    [line] = lines.read_lines(f"RUN {rows} b").lines
    assert (len(line.flags), line.rest) == (200_000, "b")
