"""A manager's refusal of a Compose key gets the file and the line in which it was written."""

from pathlib import Path

import pytest

from manager.apps.compose.conversion import convert
from shoal.cli.build.planning import plan_builds
from shoal.cli.compose.loading import load_project
from shoal.cli.compose.project_options import ProjectOptions
from shoal.model.errors import InvalidArgument
from tests.project_files import project_of, write_files
from tests.unit.manager.apps.app_cluster import simulated

WEB = "services:\n  web:\n    image: web\n"
PROJECTS = {
    "unknown key": {"compose.yaml": f"{WEB}    restrat: always  # wrong\n"},
    "top level": {"compose.yaml": f"{WEB}volums: {{}}  # wrong\n"},
    "CRLF": {"compose.yaml": f"\ufeff\n{WEB}\n    restart: x  # wrong\n".replace("\n", "\r\n")},
    "dotted service": {"compose.yaml": f"{WEB}  web.a:\n    image: a\n    restart: x # wrong"},
    "short dependency": {
        "compose.yaml": f"{WEB}  a:\n    image: a\n    depends_on:\n    - web\n"
        "    - wbe  # wrong"
    },
    "label in a list": {
        "compose.yaml": f"{WEB}    deploy:\n      labels:\n      - a.b=c\n"
        "      - shoal.rebalanse=true  # wrong\n"
    },
    "port after a range": {
        "compose.yaml": f"{WEB}    ports:\n    - 80-82:80-82\n"
        "    - {target: 90, mode: nat}  # wrong\n    - 91:91\n"
    },
    "newer spelling": {"compose.yaml": f"{WEB}    x-shoal-domain: [[a]]  # wrong\n"},
    "build": {"compose.yaml": f"{WEB}    build:\n      context: .\n      network: x # wrong\n"},
    "anchor": {
        "compose.yaml": f"x-base: &base\n  restart: x  # wrong\n{WEB}    <<: *base\n",
    },
    "variable": {".env": "POLICY=x\n", "compose.yaml": f"{WEB}    restart: $POLICY  # wrong\n"},
    "first file": {
        "compose.yaml": f"{WEB}    restart: x  # wrong\n",
        "compose.override.yaml": f"{WEB}    user: me\n",
    },
    "overridden": {
        "compose.yaml": f"{WEB}    restart: always\n",
        "compose.override.yaml": f"\n\n{WEB}    restart: x  # wrong\n",
    },
    "appended list": {
        "compose.yaml": f"{WEB}    volumes:\n    - /a:/a\n    - /b:/b\n",
        "compose.override.yaml": f"{WEB}    volumes:\n    - data:/c  # wrong\n    - /d:/d\n",
    },
    "list of the first file": {
        "compose.yaml": f"{WEB}    volumes:\n    - data:/c  # wrong\n",
        "compose.override.yaml": f"{WEB}    volumes:\n    - /d:/d\n",
    },
    "chain of extends": {
        "compose.yaml": f"{WEB}    extends: {{file: lib/base.yaml, service: b}}\n",
        "lib/base.yaml": "services:\n  a:\n    restart: x  # wrong\n  b:\n    extends: a\n"
        "  web:\n    restart: x\n",
    },
    "own key over a base": {
        "compose.yaml": f"{WEB}    extends: {{file: b.yaml, service: b}}\n"
        "    restart: x  # wrong",
        "b.yaml": "services:\n  b:\n    restart: x\n",
    },
    "include": {
        "compose.yaml": f"include: [db/compose.yaml]\n{WEB}",
        "db/compose.yaml": "services:\n  db:\n    image: db\n    restart: x  # wrong\n",
    },
    "missing file of a base": {
        "compose.yaml": f"{WEB}    extends: {{file: b.yaml, service: b}}\n",
        "b.yaml": "services:\n  b:\n    env_file:\n    - missing.env  # wrong\n",
    },
}


def refusal_of(directory: Path, files: dict[str, str]) -> str:
    def deploy() -> None:
        project = load_project(ProjectOptions(directory=directory, environment={}, name="shop"))
        with project.sources.locating_errors():
            plan_builds(project, [key for key, s in project.services.items() if "build" in s])
            convert(project.name, project.document, project.files, {})

    write_files(directory, files)
    with pytest.raises(InvalidArgument) as refusal:
        deploy()
    return str(refusal.value)


@pytest.mark.parametrize("name", PROJECTS)
def test_refusal_names_the_file_and_the_line(tmp_path: Path, name: str) -> None:
    refusal = refusal_of(tmp_path, PROJECTS[name])
    [position] = (
        f"{file}, line {number}: "
        for file in PROJECTS[name]
        for number, line in enumerate((tmp_path / file).read_text().splitlines(), 1)
        if line.endswith("# wrong")
    )
    assert refusal.startswith(position)


def test_each_of_several_refusals_has_its_line(tmp_path: Path) -> None:
    refusal = refusal_of(tmp_path, {"compose.yaml": f"{WEB}    restart: x\n    usr: me\n"})
    assert [line.split(": ")[:2] for line in refusal.splitlines()] == [
        ["compose.yaml, line 4", "services.web.restart"],
        ["compose.yaml, line 5", "services.web.usr"],
    ]


def test_schedule_that_the_plan_refuses_has_its_line_and_a_suggestion(tmp_path: Path) -> None:
    compose = f"{WEB}    deploy:\n      labels:\n        shoal.job.schedule: daily\n"
    compose += "      mode: replicated-job\n"
    project = project_of(tmp_path, {"compose.yaml": compose})
    expected = r"^compose.yaml, line 6: service web: .*: did you mean @daily\?$"

    @simulated
    async def deploy(cluster) -> None:
        with pytest.raises(InvalidArgument, match=expected), project.sources.locating_errors():
            await cluster.deploy(project.document)

    deploy()


@pytest.mark.parametrize(
    ("label", "meant"),
    [
        ("shaol.job.schedule", "shoal.job.schedule"),
        ("Shoal.rebalance", "shoal.rebalance"),
        ("io.shoal.job.schedule", "shoal.job.schedule"),
        ("shoa.run.pid", "shoal.run.pid"),
        ("shaol.owner", ""),
        ("shop.domain", ""),
        ("traefik.domain", ""),
    ],
)
def test_label_with_a_mistyped_prefix_is_accepted_with_a_hint(
    tmp_path: Path, label: str, meant: str
) -> None:
    compose = f"{WEB}    deploy: {{labels: [{label}=x]}}\n"
    app = convert("shop", project_of(tmp_path, {"compose.yaml": compose}).document, {}, {})
    assert [notice.rpartition("; ")[2] for notice in app.notices] == (
        [f"did you mean {meant}?"] if meant else []
    )


@pytest.mark.parametrize(
    ("keys", "meant"),
    [
        ("deploy: {labels: [shoal.job.shedule=x]}", "shoal.job.schedule"),
        ("extends: wbe", "web"),
        ("build: {contxt: .}", "context"),
    ],
)
def test_mistyped_name_in_a_file_suggests_the_near_one(
    tmp_path: Path, keys: str, meant: str
) -> None:
    compose = f"{WEB}  other:\n    image: other\n    {keys}\n"
    assert refusal_of(tmp_path, {"compose.yaml": compose}).endswith(f"did you mean {meant}?")
