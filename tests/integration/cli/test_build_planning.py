"""Tests for the build order and image names of a project."""

from collections.abc import Sequence
from pathlib import Path

import pytest

from shoal.cli.build.planning import plan_builds, shared_builds
from shoal.cli.build.settings import BuildSettings
from tests.project_files import project_of


def plan(
    directory: Path, dockerfile: str, app: str = "", base: str = "", build: str = ""
) -> dict[str, BuildSettings]:
    """Plan the deploy of `app` alone or with `base`, which has the image `base:1`."""
    compose = f"""
        services:
          app: {{build: {{context: app, {build}}}, {app}}}
          proxy: {{image: proxy, depends_on: [base]}}
          base: {{image: "base:1", build: base, {base}}}
        """
    files = {"compose.yaml": compose, "app/Dockerfile": dockerfile, "base/Dockerfile": "FROM x"}
    return plan_builds(project_of(directory, files), ["app", "base"] if app else ["app"])


@pytest.mark.parametrize(
    ("dockerfile", "build", "context"),
    [
        ("FROM base:1", "", "base:1"),
        ("\ufefffrom docker.io/library/base:1 as x\r\n", "", "docker.io/library/base:1"),
        ("ARG TAG=1\nARG IMAGE=base:$TAG\nFROM ${IMAGE}", "", "base:1"),
        ("ARG TAG=2\nFROM base:$TAG", "args: {TAG: '1'}", "base:1"),
        ("FROM x\nCOPY --from=base:1 /a /a", "", "base:1"),
        ("FROM x\nRUN --mount=from=base:1,target=/a true", "", "base:1"),
        ("FROM other", "additional_contexts: {other: 'docker-image://base:1'}", "other"),
    ],
)
def test_image_of_another_service_is_built_first_and_used(
    tmp_path: Path, dockerfile: str, build: str, context: str
) -> None:
    builds = plan(tmp_path, dockerfile, build=build)
    assert list(builds) == ["base", "app"]
    assert builds["app"].additional_contexts == {context: "service:base"}


@pytest.mark.parametrize(
    ("dockerfile", "build"),
    [
        ("FROM base:2", ""),
        ("FROM base:1 AS unused\nFROM x", ""),
        ("FROM x AS first\nFROM base:1", "target: first"),
        ("FROM base:1", "additional_contexts: {'base:1': ./base}"),
        ("FROM base:1", "tags: ['base:1']"),
        ("FROM base:1\nWRONG", ""),
    ],
)
def test_unneeded_services_are_not_built(tmp_path: Path, dockerfile: str, build: str) -> None:
    assert list(plan(tmp_path, dockerfile, build=build)) == ["app"]


@pytest.mark.parametrize("needed", ["base", "proxy"])
def test_builds_follow_depends_on(tmp_path: Path, needed: str) -> None:
    assert list(plan(tmp_path, "FROM x", app=f"depends_on: [{needed}]")) == ["base", "app"]


def test_from_takes_precedence_over_depends_on(tmp_path: Path) -> None:
    assert list(plan(tmp_path, "FROM base:1", base="depends_on: [app]")) == ["base", "app"]


def test_context_does_not_replace_a_stage_of_the_same_name(tmp_path: Path) -> None:
    compose = "services: {app: {build: .}, base: {image: base, build: {target: x}}}"
    files = {"compose.yaml": compose, "Dockerfile": "FROM y AS x\nFROM base AS base"}
    builds = plan_builds(project_of(tmp_path, files), ["app"])
    assert (list(builds), builds["app"].additional_contexts) == (["base", "app"], {})


@pytest.mark.parametrize(
    ("other", "name"),
    [
        ("{image: shop, build: {target: b}}", "shop:latest-web"),
        ("{image: 'docker.io/library/shop:latest', build: {args: [A=1]}}", "shop:latest-web"),
        ("{build: {target: b, tags: [shop]}}", "shop:latest-web"),
        ("{image: shop, build: {context: ., tags: [more]}}", "shop"),
        ("{image: shop}", "shop"),
    ],
)
def test_different_builds_of_one_image_name_get_their_own_tags(
    tmp_path: Path, other: str, name: str
) -> None:
    compose = f"services: {{web: {{image: shop, build: .}}, other: {other}}}"
    [web] = plan_builds(project_of(tmp_path, {"compose.yaml": compose}), ["web"]).values()
    assert (web.tags[0], web.tags[-1]) == (name, "shop")


def shared(
    directory: Path, services: str, dockerfile: str = "FROM x"
) -> list[tuple[tuple[str, ...], Sequence[str]]]:
    compose = f"{{name: shop, services: {{{services}}}, secrets: {{key: {{file: key}}}}}}"
    files = {"compose.yaml": compose, "Dockerfile": dockerfile, "key": "1"}
    project = project_of(directory, files)
    builds = shared_builds(plan_builds(project, project.services))
    return [(build.services, build.settings.tags) for build in builds]


def test_equal_builds_run_once_with_the_names_of_all_services(tmp_path: Path) -> None:
    services = """
        a: {build: {context: ., args: {X: 1, Y: 2}}},
        other: {build: {target: other}},
        b: {build: {context: ./, args: [Y=2, X=1], tags: [more]}, image: own, command: work},
        c: {extends: b}
        """
    assert shared(tmp_path, services) == [
        (("a", "b", "c"), ("shop-a", "own", "more")),
        (("other",), ("shop-other",)),
    ]


@pytest.mark.parametrize(
    "other",
    [
        "build: sub",
        "build: ., platform: linux/arm64",
        "build: {dockerfile: Other}",
        "build: {dockerfile_inline: FROM y}",
        "build: {target: test}",
        "build: {args: [A=1]}",
        "build: {secrets: [key]}",
        "build: {ssh: [default]}",
        "build: {labels: [a=b]}",
        "build: {platforms: [linux/arm64]}",
        "build: {additional_contexts: [x=docker-image://y]}",
        "build: {network: none}",
        "build: {extra_hosts: [db=10.0.0.1]}",
        "build: {no_cache: true}",
        "build: {pull: true}",
        "build: {cache_to: ['type=local,dest=cache']}",
    ],
)
def test_builds_with_any_other_setting_are_not_shared(tmp_path: Path, other: str) -> None:
    builds = shared(tmp_path, f"a: {{build: .}}, b: {{{other}}}")
    assert [services for services, _ in builds] == [("a",), ("b",)]


def test_last_build_of_an_image_name_keeps_that_name(tmp_path: Path) -> None:
    services = "a: {build: .}, b: {build: {target: b, tags: [app]}}, c: {build: {tags: [app]}}"
    assert [names for names, _ in shared(tmp_path, services)] == [("a",), ("b",), ("c",)]


def test_build_is_not_shared_with_that_of_its_base_image(tmp_path: Path) -> None:
    builds = shared(tmp_path, "a: {build: ., image: base}, b: {build: .}", "FROM base AS base")
    assert [services for services, _ in builds] == [("a",), ("b",)]
