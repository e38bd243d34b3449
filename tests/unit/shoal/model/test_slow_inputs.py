"""Inputs that would take a naive validator hours."""

import pytest

from shoal.model.errors import InvalidArgument
from shoal.model.formats.user_patterns import Patterns, TooCostly
from shoal.model.logs.options import logging_fault
from shoal.model.services.template import Context, expand, expand_container
from shoal.model.spec.service import ServiceSpec
from shoal.model.spec.task import ContainerSpec
from shoal.model.validate.network import check_name
from shoal.model.validate.service import check_service


def test_long_name_with_invalid_last_character_is_rejected_quickly() -> None:
    with pytest.raises(InvalidArgument, match="DNS name"):
        check_service(ServiceSpec(name="a" * 60 + "."))
    with pytest.raises(InvalidArgument, match="DNS name"):
        check_name("a" * 60 + ".")


def test_tag_with_unclosed_placeholder_is_checked_quickly() -> None:
    assert logging_fault("local", {"tag": "{{" + " " * 100_000}) is None


@pytest.mark.parametrize(
    "text", ["{{A}}" * 99, "{{join" + " A" * 99 + "}}"], ids=["row", "join"]
)
def test_template_output_size_is_limited(text: str) -> None:
    context = Context(service_labels={"a": "a" * 100_000})
    with pytest.raises(InvalidArgument, match="more than 8 MiB"):
        expand(text.replace("A", ".Service.Labels.a"), context)


def test_size_limit_applies_to_all_expanded_variables_together() -> None:
    context = Context(service_labels={"a": "a" * 100_000})
    assert (
        expand_container(ContainerSpec(env=("A={{.Task.Slot}}",) * 9000), context).env[0]
        == "A=1"
    )
    with pytest.raises(InvalidArgument, match="more than 8 MiB"):
        expand_container(ContainerSpec(env=("A={{.Service.Labels.a}}",) * 99), context)


@pytest.mark.parametrize(
    "pattern",
    [
        "(?=a)a{999999999}",
        "(?=a)((a{999}){999}){999}",
        "(?=a)" + "(" * 40 + "a" + ")+" * 40,
        "(?x)(?=a)((a{ 999 } ) { 999 }) { 9 9 9 }",
        "(?=a)(a{999}(?#())){999}",
        "(?=a)(a{999}[[:alpha:](]){999}",
    ],
)
def test_a_pattern_that_would_fill_the_memory_is_refused(pattern: str) -> None:
    with pytest.raises(TooCostly):
        Patterns([pattern])
