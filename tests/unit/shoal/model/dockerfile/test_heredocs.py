"""Here-documents after RUN, COPY, ADD and ONBUILD."""

import pytest

from shoal.model.dockerfile import words
from shoal.model.dockerfile.config_instructions import expand_variables
from shoal.model.dockerfile.expansion_limit import Expander
from shoal.model.dockerfile.instructions import Instruction, parse_trigger
from shoal.model.dockerfile.stages import parse_dockerfile
from shoal.model.errors import InvalidArgument


def only_step(text: str) -> Instruction:
    [step] = parse_dockerfile(f"FROM scratch\n{text}\n", is_buildkit=True).stages[0].steps
    return step


@pytest.mark.parametrize(
    ("text", "command"),
    [
        ("RUN <<EOF\na\n\tb\nEOF", "a\n\tb\n"),
        ("RUN <<-EOF\n\ta\n\t\tb\n\tEOF", "a\nb\n"),
        ("RUN << 'EOF'\n# $a \\\n\nEOF", "# $a \\\n\n"),
        ("RUN <<EOF sh > /x\na\nEOF", "<<EOF sh > /x\na\nEOF"),
        ("RUN cat <<-A \\\n  3<<B\n\ta\n\tA\nb\nB", "cat <<-A   3<<B\n\ta\nA\nb\nB"),
        ("RUN <<EOF\r\na\r\nEOF\r", "a\r\n"),
        ("RUN <<EOF\nEOF", ""),
        ('RUN echo "x <<EOF" $((1<<2))', 'echo "x <<EOF" $((1<<2))'),
        ("ONBUILD RUN <<EOF\na\nEOF", "RUN <<EOF\na\nEOF"),
    ],
)
def test_run_heredoc_becomes_the_command(text: str, command: str) -> None:
    assert only_step(text).words == (command,)


def test_heredoc_with_shebang_runs_as_script() -> None:
    step = only_step("RUN <<-EOF\n\t#!/bin/awk -f\n\tBEGIN\n\tEOF")
    assert step.words == ("/dev/pipes/EOF",)
    assert [document.content for document in step.documents] == ["#!/bin/awk -f\nBEGIN\n"]
    assert step.text == "RUN <<-EOF (#!/bin/awk -f...)"


def test_copy_heredocs_expand_variables_unless_quoted() -> None:
    step = only_step("COPY --chmod=644 <<EOF x <<'E2' /d/\n${a}'\\$\nEOF\n$a\nE2")
    assert step.words == ("x", "/d/")
    expanded = expand_variables(step, {"a": "1"}, "\\", Expander())
    found = [(document.name, document.content) for document in expanded.documents]
    assert found == [("EOF", "1'$\n"), ("E2", "$a\n")]


def test_onbuild_trigger_keeps_its_heredocs() -> None:
    [trigger] = only_step("ONBUILD COPY <<-A <<B /d/\n\ta\n\tA\nb\nB").words
    found = parse_trigger(trigger, is_buildkit=True)
    assert [document.content for document in found.documents] == ["a\n", "b\n"]


@pytest.mark.parametrize(
    ("text", "reason"),
    [
        ("RUN <<EOF\nEOF x", "line 2: unterminated heredoc: no line after it consists of EOF"),
        ("COPY x <<EOF\nEOF", "cannot be a here-document"),
        ("COPY <<a/b /x\na/b", "cannot have this file name"),
        ("RUN <<..\n#!/x\n..", "cannot have this file name"),
    ],
)
def test_invalid_heredoc_is_rejected(text: str, reason: str) -> None:
    with pytest.raises(InvalidArgument, match=reason):
        only_step(text)


def test_expanded_heredoc_and_its_error_message_are_bounded() -> None:
    with pytest.raises(InvalidArgument, match="quote its name"):
        words.expand_document("x" * (1 << 21), {})
    with pytest.raises(InvalidArgument, match=r'"\$\{a x+\.\.\.": unsupported'):
        words.expand_document("${a " + "x" * 1000, {})
