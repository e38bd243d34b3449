"""The labels behind `x-shoal-release`."""

import pytest
from msgspec.structs import replace

from shoal.model.canary.settings import PREFIX, CanarySettings, Judged, canary_settings
from shoal.model.errors import InvalidArgument
from shoal.model.validate.service import check_service
from tests.builders import make_spec


def labels(**values: str) -> dict[str, str]:
    return {PREFIX + name: text for name, text in values.items()}


def test_settings_are_read_in_any_case_and_spacing() -> None:
    found = canary_settings(labels(share=" 25 %\r\n", duration="1M30S", judge="Errors"))
    assert found == CanarySettings(share=25, seconds=90, judge=Judged.ERRORS)


@pytest.mark.parametrize(
    ("name", "text", "advice"),
    [
        ("share", "0", "from 1 to 99"),
        ("share", "100%", "from 1 to 99"),
        ("share", "0.1", "whole percentage"),
        ("duration", "30", "such as 30s"),
        ("duration", "2h", "from 5s to 1h"),
        ("judge", "", "errors or off"),
        ("shares", "10", "unknown label"),
    ],
)
def test_invalid_label_is_refused_and_ignored_once_stored(name, text, advice) -> None:
    given = labels(**{name: text})
    with pytest.raises(InvalidArgument, match=f"{PREFIX}{name}.*{advice}"):
        check_service(replace(make_spec(), labels=given))
    assert canary_settings(given) == CanarySettings()
