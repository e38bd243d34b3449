"""The rule for `/.dockerenv`: a program keeps seeing what it saw when it wrote its data."""

import pytest

from shoal.model.services import dockerenv
from shoal.model.services.dockerenv import ANYONE, Default, DockerenvDecision

NEW, WITH, WITHOUT = Default.UNLESS_OLD_VOLUME, Default.WITH, Default.WITHOUT


@pytest.mark.parametrize(
    ("default", "volumes", "expected"),
    [
        (NEW, {}, DockerenvDecision(True)),
        (NEW, {"a": {}, "b": {"other": True}}, DockerenvDecision(True)),
        (NEW, {"a": {}, "b": None}, DockerenvDecision(False, "b")),
        (NEW, {"a": {"other": False}}, DockerenvDecision(False, "a")),
        (NEW, {"a": {"other": True}, "b": None}, DockerenvDecision(False, "b")),
        (NEW, {"a": {"web": True}, "b": None}, DockerenvDecision(True)),
        (NEW, {"a": {"web": True}, "b": {"web": False}}, DockerenvDecision(False, "b")),
        (WITH, {"a": None}, DockerenvDecision(True)),
        (WITH, {"a": {"web": False}}, DockerenvDecision(False, "a")),
        (WITHOUT, {"a": {}, "b": {"other": True}}, DockerenvDecision(False)),
        (WITHOUT, {"a": {"web": True}}, DockerenvDecision(True)),
    ],
)
def test_own_data_of_a_service_decides_before_its_default(default, volumes, expected):
    assert dockerenv.decide("web", default, volumes) == expected


def test_container_does_not_inherit_from_another_one_beside_an_old_volume():
    volumes = {"a": {ANYONE: True}, "b": None}
    assert dockerenv.decide(ANYONE, NEW, volumes) == DockerenvDecision(False, "b")


@pytest.mark.parametrize(
    ("before", "incoming", "expected"),
    [
        ({}, None, None),
        ({"web": True}, None, {"web": False}),
        ({"web": True}, {"other": False}, {"web": False, "other": False}),
        ({"web": False}, {"web": True}, {"web": True}),
        (None, {}, {}),
    ],
)
def test_restored_files_bring_their_users(before, incoming, expected):
    assert dockerenv.after_replacement(before, incoming) == expected


@pytest.mark.parametrize("users", [None, {}, {"shop_web": True, ANYONE: False}])
def test_users_travel_with_the_labels(users):
    labels = dockerenv.with_users({"a": "b", dockerenv.USERS_KEY: "outdated"}, users)
    assert dockerenv.users_in(labels) == users
    assert dockerenv.with_users(labels, None) == {"a": "b"}


def test_foreign_text_gives_few_users_with_harmless_names():
    users = dockerenv.parse_users("a,b=c " + " ".join(map(str, range(1000))))
    assert len(users) == dockerenv.MAX_USERS
    assert next(iter(users)) == ANYONE
