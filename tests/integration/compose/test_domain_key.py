"""`x-shoal-domain` and its older spelling `x-shoal-host`, from the files to the service."""

from collections.abc import Mapping
from itertools import product
from pathlib import Path
from tempfile import TemporaryDirectory

import pytest
from msgspec.structs import replace

from manager.apps.commands.editor import Editor
from manager.apps.compose.conversion import convert
from shoal.cli.apps.deploy.domain_flag import with_domains
from shoal.cli.compose.project import Project
from shoal.model.errors import InvalidArgument
from shoal.model.ingress.domain_label import DOMAIN_LABEL
from tests.project_files import project_of
from tests.unit.manager.apps.app_cluster import APP, AppCluster, simulated

NEW, OLD = KEYS = "x-shoal-domain", "x-shoal-host"


def compose(*lines: str) -> str:
    return "\n    ".join(("services:\n  web:", "image: web", "expose: [80]", *lines))


def load(files: Mapping[str, str]) -> Project:
    with TemporaryDirectory() as folder:
        return project_of(Path(folder), files, name=APP)


def domains(document: Mapping[str, object]) -> str:
    return convert(APP, document, {}, {}).services["web"].spec.labels.get(DOMAIN_LABEL, "")


@pytest.mark.parametrize("keys", [[NEW], [OLD], [NEW, OLD]])
def test_either_key_sets_the_domain(keys: list[str]) -> None:
    loaded = load({"compose.yaml": compose(*(f"{key}: a.test" for key in keys))})
    assert domains(loaded.document) == "a.test:80"
    sent_to_api = {"image": "web", **dict.fromkeys(keys, "a.test:80")}
    assert domains({"services": {"web": sent_to_api}}) == "a.test:80"


def test_different_values_under_both_keys_are_rejected() -> None:
    with pytest.raises(InvalidArgument, match=f"compose.yaml.*services.web: {NEW} and .*{OLD}"):
        load({"compose.yaml": compose(f"{NEW}: a.test", f"{OLD}: b.test")})
    with pytest.raises(InvalidArgument, match=f"services.web: {NEW} and .*{OLD}"):
        domains({"services": {"web": {"image": "web", NEW: "a.test", OLD: "b.test"}}})


@pytest.mark.parametrize(("base", "override"), list(product(KEYS, KEYS)))
@pytest.mark.parametrize(
    ("value", "expected"),
    [
        ("b.test", "b.test:80"),
        ("[b.test]", "a.test:80,b.test:80"),
        ("!override [b.test]", "b.test:80"),
        ("!reset", ""),
        ("null", "a.test:80"),
    ],
)
def test_override_file_merges_across_spellings(
    base: str, override: str, value: str, expected: str
) -> None:
    files = {
        "compose.yaml": compose(f"{base}: [a.test]"),
        "compose.override.yaml": compose(f"{override}: {value}"),
    }
    assert domains(load(files).document) == expected


@pytest.mark.parametrize("key", KEYS)
def test_domain_flag_replaces_the_domains_of_the_file(key: str) -> None:
    loaded = load({"compose.yaml": compose(f"{key}: a.test")})
    assert domains(with_domains(loaded, {"web": "b.test"}).document) == "b.test:80"


def test_invalid_domain_is_reported_under_the_new_key() -> None:
    with pytest.raises(InvalidArgument, match=f"services.web.{NEW}: .* looks like a URL"):
        domains(load({"compose.yaml": compose(f"{NEW}: https://a.test")}).document)


@simulated
async def test_switching_to_the_new_key_restarts_no_task(shop: AppCluster) -> None:
    await shop.deploy(load({"compose.yaml": compose(f"{OLD}: a.test")}).document)
    tasks, versions = shop.running("web"), shop.versions()
    verdict = await shop.deploy(load({"compose.yaml": compose(f"{NEW}: a.test")}).document)
    assert (verdict.succeeded, verdict.changed) == (True, False)
    assert tasks
    assert (shop.running("web"), shop.versions()) == (tasks, versions)


@simulated
async def test_editor_accepts_both_keys(shop: AppCluster) -> None:
    for key, other in ((NEW, OLD), (OLD, NEW)):
        text = compose(f"{key}: a.test")
        project = load({"compose.yaml": text})
        await shop.deploy(project.document)
        editor = Editor(shop.memory, [shop.service("web")], APP, project.written)
        source = editor.source()
        assert (source.text, source.notices) == (text, ())
        respelled = editor.edit(replace(source, text=compose(f"{other}: a.test")))
        assert not respelled.intent.app.services
        moved = editor.edit(replace(source, text=compose(f"{other}: b.test")))
        assert moved.intent.app.services[f"{APP}_web"].spec.labels[DOMAIN_LABEL] == "b.test:80"
