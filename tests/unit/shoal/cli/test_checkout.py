"""A project from git reads only its checkout, whichever way it names a path."""

import threading
from pathlib import Path

import pytest

from shoal.cli.binds.scan import scan_root
from shoal.cli.build.caches import Caches
from shoal.cli.build.local_inputs import read_secrets, served_directories
from shoal.cli.build.planning import plan_builds
from shoal.cli.build.ssh_service import ssh_agents
from shoal.cli.compose.checkout import Checkout, confined_to
from shoal.cli.compose.relative_binds import relative_binds
from shoal.model.apps.files.project_binds import BindRoot
from shoal.model.errors import InvalidArgument
from tests.project_files import project_of, write_files

FILES = {
    "vars": "A=1",
    "other.yaml": "services: {other: {image: a}}",
    "profile.json": "{}",
    "Dockerfile": "FROM scratch",
}
WAYS = {
    "env_file": "services: {web: {image: a, env_file: DIR/vars}}",
    "optional env_file": "services: {web: {env_file: [{path: DIR/x, required: false}]}}",
    "label_file": "services: {web: {image: a, label_file: DIR/vars}}",
    "include": "include: [DIR/other.yaml]",
    "include's env_file": "include: [{path: other.yaml, env_file: DIR/vars}]",
    "include's directory": "include: [{path: other.yaml, project_directory: DIR}]",
    "extends": "services: {web: {extends: {file: DIR/other.yaml, service: other}}}",
    "config": "{services: {web: {image: a, configs: [c]}}, configs: {c: {file: DIR/vars}}}",
    "secret": "{services: {web: {image: a, secrets: [s]}}, secrets: {s: {file: DIR/vars}}}",
    "seccomp": "services: {web: {image: a, security_opt: [seccomp=DIR/profile.json]}}",
    "context": "services: {web: {build: {context: DIR, dockerfile_inline: FROM scratch}}}",
    "dockerfile": "services: {web: {build: {dockerfile: DIR/Dockerfile}}}",
    "named context": "services: {web: {build: {additional_contexts: {a: DIR}}}}",
    "build secret": "{services: {a: {build: {secrets: [s]}}}, secrets: {s: {file: DIR/vars}}}",
    "COMPOSE_FILE": "COMPOSE_FILE=DIR/other.yaml",
}
BINDS = {
    "bound file": "services: {web: {image: a, volumes: ['DIR/vars:/a:ro']}}",
    "bound directory": "services: {web: {image: a, volumes: ['DIR:/a']}}",
}


@pytest.fixture
def app(tmp_path):
    """A project in a monorepo, with the same files in it, beside it and outside."""
    app = tmp_path / "checkout/app"
    for directory in (app, tmp_path / "checkout/shared", tmp_path / "outside"):
        write_files(directory, FILES)
    (app / "link").symlink_to(tmp_path / "outside")
    (tmp_path / "work").mkdir()
    return app


def read_all(app, text, pointers=()):
    """Read what a deploy would."""
    with confined_to(Checkout(app.parent, pointers)):
        project = project_of(app, {".env" if text[0] == "C" else "compose.yaml": text})
        built = [name for name, service in project.services.items() if "build" in service]
        for settings in plan_builds(project, built).values():
            served_directories(settings, app.parents[1] / "work")
            read_secrets(settings, project)
        for bind in relative_binds(project.document):
            scan_root(app, BindRoot(path=bind.source), threading.Event())


@pytest.mark.parametrize("way", WAYS | BINDS)
@pytest.mark.parametrize("directory", ["../../outside", "./link"])
def test_path_out_of_the_checkout_is_refused(app, way, directory):
    with pytest.raises(InvalidArgument, match="leads out of the repository"):
        read_all(app, (WAYS | BINDS)[way].replace("DIR", directory))


@pytest.mark.parametrize("way", WAYS)
@pytest.mark.parametrize("prefix", ["", "/proc/self/root"])
def test_absolute_path_is_refused(app, tmp_path, way, prefix):
    with pytest.raises(InvalidArgument, match="leads out of the repository"):
        read_all(app, WAYS[way].replace("DIR", f"{prefix}{tmp_path}/outside"))


@pytest.mark.parametrize("way", WAYS | BINDS)
def test_path_elsewhere_in_the_repository_is_read(app, way):
    read_all(app, (WAYS | BINDS)[way].replace("DIR", "../shared"))


@pytest.mark.parametrize(
    "name", [".env", "compose.override.yaml", ".dockerignore", "Dockerfile"]
)
def test_implicit_file_that_links_outside_is_refused(app, name):
    (app / name).unlink(missing_ok=True)
    (app / name).symlink_to("link/vars")
    with pytest.raises(InvalidArgument, match="leads out of the repository"):
        read_all(app, "services: {web: {build: .}}")


async def test_ssh_socket_or_key_outside_is_refused(app):
    with confined_to(Checkout(app.parent)), pytest.raises(InvalidArgument, match="leads out"):
        async with ssh_agents([f"default={app}/link/vars"], {}, app):
            pass


def test_local_caches_are_ignored_with_a_warning(app):
    caches = "cache_from: ['type=local,src=link'], cache_to: ['type=local,dest=link']"
    with confined_to(Checkout(app.parent)):
        project = project_of(
            app, {"compose.yaml": f"services: {{web: {{build: {{{caches}}}}}}}"}
        )
        found = Caches(plan_builds(project, ["web"])["web"], app)
    assert [warning.split(": ")[1] for warning in found.warnings] == [
        "type=local is ignored"
    ] * 2
    assert not (app / "link/blobs").exists()


def test_directory_without_compose_file_does_not_get_its_parents(app):
    write_files(app.parent, {"compose.yaml": "services: {other: {image: a}}"})
    with confined_to(Checkout(app.parent)):
        assert project_of(app, {}).is_implied


@pytest.mark.parametrize("way", ["env_file", "context", "named context", "bound directory"])
def test_lfs_pointer_is_refused_only_if_it_would_be_deployed(app, way):
    text, pointers = (WAYS | BINDS)[way], (Path(app.parent, "shared/vars"),)
    with pytest.raises(InvalidArgument, match="shared/vars is in Git LFS"):
        read_all(app, text.replace("DIR", "../shared"), pointers)
    read_all(app, text.replace("DIR", "."), pointers)


def test_lfs_pointer_in_dockerignore_is_accepted(app):
    write_files(app, {".dockerignore": "docs"})
    read_all(app, "services: {web: {build: .}}", (app / "docs/a.psd",))
