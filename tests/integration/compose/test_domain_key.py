"""`x-shoal-domain` from the files to the service, and `x-shoal-host` in stored files."""

from collections.abc import Mapping
from itertools import product
from pathlib import Path
from tempfile import TemporaryDirectory

import pytest
from msgspec.structs import replace

from manager.apps.commands.editor import Editor
from manager.apps.compose.conversion import convert
from manager.apps.files.pasted_project import read_pasted
from shoal.cli.apps.deploy.domain_flag import with_domains
from shoal.cli.compose.project import Project
from shoal.common.compose.without_folder import KeptReader
from shoal.model.api.apps.new_apps import NewApp
from shoal.model.apps.files.compose_files import WrittenProject
from shoal.model.errors import InvalidArgument
from shoal.model.ingress.domain_label import DOMAIN_LABEL
from tests.project_files import project_of
from tests.unit.manager.apps.app_cluster import APP, AppCluster, simulated

NEW, OLD = KEYS = "x-shoal-domain", "x-shoal-host"
REFUSAL = f"services.web.{OLD}: it was removed: use {NEW} instead"


def compose(*lines: str) -> str:
    return "\n    ".join(("services:\n  web:", "image: web", "expose: [80]", *lines))


def load(files: Mapping[str, str]) -> Project:
    with TemporaryDirectory() as folder:
        return project_of(Path(folder), files, name=APP)


def domains(document: Mapping[str, object]) -> str:
    return convert(APP, document, {}, {}).services["web"].spec.labels.get(DOMAIN_LABEL, "")


def stored(*texts: str) -> WrittenProject:
    files = {f"compose.{at}.yaml": text for at, text in enumerate(texts)}
    return WrittenProject(directory="/shop", merged=tuple(files), texts=files)


def test_loaded_document_has_the_key_that_the_last_release_reads() -> None:
    loaded = load({"compose.yaml": compose(f"{NEW}: a.test")})
    assert loaded.services["web"][OLD] == "a.test"
    assert domains(loaded.document) == "a.test:80"


@pytest.mark.parametrize("keys", [[NEW], [OLD], [NEW, OLD]])
def test_api_accepts_either_key(keys: list[str]) -> None:
    sent = {"image": "web", **dict.fromkeys(keys, "a.test:80")}
    assert domains({"services": {"web": sent}}) == "a.test:80"


@pytest.mark.parametrize(
    ("files", "position"),
    [
        ({"compose.yaml": compose(f"{OLD}: a.test")}, "compose.yaml, line 5"),
        ({"compose.yaml": compose(f"{OLD}: a", f"{NEW}: a")}, "compose.yaml, line 5"),
        ({"compose.yaml": compose(f"<<: {{{OLD}: a.test}}")}, "compose.yaml, line 5"),
        (
            {"compose.yaml": compose(), "compose.override.yaml": compose(f"{OLD}: !reset")},
            "compose.override.yaml, line 5",
        ),
        (
            {"compose.yaml": "include: [web.yaml]", "web.yaml": compose(f"{OLD}: a.test")},
            "web.yaml, line 5",
        ),
        (
            {
                "compose.yaml": compose("extends: {file: web.yaml, service: web}"),
                "web.yaml": compose(f"{OLD}: a.test"),
            },
            "web.yaml, line 5",
        ),
    ],
)
def test_removed_key_in_a_file_is_refused(files: dict[str, str], position: str) -> None:
    with pytest.raises(InvalidArgument, match=f"{position}: {REFUSAL}"):
        load(files)


def test_removed_key_in_a_pasted_file_is_refused() -> None:
    with pytest.raises(InvalidArgument, match=f"line 5: {REFUSAL}"):
        read_pasted(APP, NewApp(text=compose(f"{OLD}: a.test")), {}, ())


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
def test_stored_override_file_merges_across_spellings(
    base: str, override: str, value: str, expected: str
) -> None:
    project = stored(compose(f"{base}: [a.test]"), compose(f"{override}: {value}"))
    assert domains(KeptReader(project).document()) == expected


def test_domain_flag_replaces_the_domains_of_the_file() -> None:
    loaded = load({"compose.yaml": compose(f"{NEW}: a.test")})
    assert domains(with_domains(loaded, {"web": "b.test"}).document) == "b.test:80"


def test_invalid_domain_is_reported_under_the_new_key() -> None:
    with pytest.raises(InvalidArgument, match=f"services.web.{NEW}: .* looks like a URL"):
        domains(load({"compose.yaml": compose(f"{NEW}: https://a.test")}).document)


async def editor_of(shop: AppCluster, key: str) -> Editor:
    """Deploy a.test, and return an editor whose stored file has it under `key`."""
    await shop.deploy(load({"compose.yaml": compose(f"{NEW}: a.test")}).document)
    return Editor(shop.memory, [shop.service("web")], APP, stored(compose(f"{key}: a.test")))


@simulated
async def test_stored_file_with_the_removed_key_opens_and_deploys(shop: AppCluster) -> None:
    editor = await editor_of(shop, OLD)
    source = editor.source()
    assert (source.text, source.notices) == (compose(f"{OLD}: a.test"), ())
    moved = editor.edit(replace(source, text=compose("init: true", f"{OLD}: b.test")))
    assert moved.intent.app.services[f"{APP}_web"].spec.labels[DOMAIN_LABEL] == "b.test:80"


@simulated
async def test_switching_to_the_new_key_changes_no_service(shop: AppCluster) -> None:
    editor = await editor_of(shop, OLD)
    respelled = editor.edit(replace(editor.source(), text=compose(f"{NEW}: a.test")))
    assert not respelled.intent.app.services


@simulated
async def test_edit_that_adds_the_removed_key_is_refused(shop: AppCluster) -> None:
    editor = await editor_of(shop, NEW)
    with pytest.raises(InvalidArgument, match=f"line 5: {REFUSAL}"):
        editor.edit(replace(editor.source(), text=compose(f"{OLD}: a.test")))
