"""Pulls and pushes that use a credential helper on the host."""

import logging
from collections.abc import AsyncIterator, Callable
from pathlib import Path

import pytest

from agent.images.on_disk.settings import ImageSettings
from agent.images.push import Pusher
from agent.images.registry.endpoints import RegistrySettings
from agent.images.store import ImageStore
from agent.images.tag_lookups import TagLookups
from shoal.common.clock import SystemClock
from shoal.common.outbound.credential_helper_client import ask_helper
from shoal.model.errors import FailedPrecondition, NotFound, Unauthenticated
from shoal.model.formats.image_reference import parse_reference
from shoal.model.formats.registry_auth import RegistryAuth
from tests.integration.images import small_registry, test_push
from tests.integration.images.small_registry import Registry
from tests.unit.agent.images.crafting import docker_archive, entry, oci_image, pieces, tar

pytestmark = pytest.mark.root

real_registry = test_push.registry

GIVES = """read server; echo "$1 $server" >>"$0.asked"
echo '{"ServerURL": "", "Username": "me", "secret": "pass word"}'"""
GIVES_EXPIRED = """echo '{"Username": "me", "Secret": "old"}'"""
EXPIRED = RegistryAuth(username="me", password="old")
SECRET = "hush-hush"

Install = Callable[[str], Path]


@pytest.fixture
def install(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Install:
    """Installs `docker-credential-x`, a shell script."""
    monkeypatch.setenv("PATH", f"{tmp_path}/bin:/usr/bin:/bin")
    (tmp_path / "bin").mkdir()

    def write(script: str) -> Path:
        program = tmp_path / "bin/docker-credential-x"
        program.write_text(f"#!/bin/sh\n{script}\n")
        program.chmod(0o755)
        return program

    return write


@pytest.fixture
def registry() -> Registry:
    registry = Registry()
    manifest, registry.blobs = oci_image(tar(entry("f", b"hello")))
    registry.put("1", manifest)
    return registry


@pytest.fixture
async def host(registry: Registry) -> AsyncIterator[str]:
    async with registry.serving() as address:
        yield address


@pytest.fixture
async def store(tmp_path: Path) -> ImageStore:
    settings = ImageSettings(
        platform="linux/amd64",
        registries=RegistrySettings(credential_helpers={"default": "x"}),
    )
    store = ImageStore(tmp_path / "images", SystemClock(), settings)
    await store.open()
    return store


@pytest.mark.parametrize("scheme", ["Basic", "Bearer"])
async def test_pull_without_credentials_uses_the_helper(
    store: ImageStore, host: str, registry: Registry, install: Install, scheme: str
) -> None:
    registry.locked = scheme
    program = install(GIVES)
    assert (await store.pull(f"{host}/x:1")).repo_tags == (f"{host}/x:1",)
    assert program.with_name(f"{program.name}.asked").read_text() == f"get {host}\n"


@pytest.mark.parametrize("scheme", ["Basic", "Bearer"])
async def test_image_that_needs_the_helpers_login_is_not_public(
    store: ImageStore, host: str, registry: Registry, install: Install, scheme: str
) -> None:
    registry.locked = scheme
    install(GIVES)
    lookups, image = TagLookups(store.registries, SystemClock()), parse_reference(f"{host}/x:1")
    assert (await lookups.present(image, None)).digest
    with pytest.raises(NotFound, match="without a login"):
        await lookups.present_to_anyone(image)


async def test_credentials_that_expire_during_a_pull_are_refreshed(
    store: ImageStore,
    host: str,
    registry: Registry,
    install: Install,
    tmp_path: Path,
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    registry.locked = "Basic"
    secret = tmp_path / "secret"
    install(f"""echo '{{"Username": "me", "Secret": "'$(cat {secret})'"}}'""")

    async def change(_: str) -> None:
        monkeypatch.setattr(small_registry, "LOGIN", "me:second")
        secret.write_text("second")

    secret.write_text("first")
    monkeypatch.setattr(small_registry, "LOGIN", "me:first")
    registry.before_blob = change
    assert (await store.pull(f"{host}/x:1")).repo_tags == (f"{host}/x:1",)


async def test_request_credentials_take_precedence_over_the_helper(
    store: ImageStore, host: str, registry: Registry, install: Install
) -> None:
    registry.locked = "Basic"
    install("exit 3")
    await store.pull(f"{host}/x:1", RegistryAuth(username="me", password="pass word"))
    with pytest.raises(Unauthenticated, match="incorrect username or password"):
        await store.pull(f"{host}/x:1", RegistryAuth(username="me", password="old"))


@pytest.mark.parametrize(
    ("scheme", "status", "expired"),
    [
        ("Basic", 401, EXPIRED),
        ("Basic", 403, EXPIRED),  # as ECR responds
        ("Bearer", 401, EXPIRED),
        ("Bearer", 401, RegistryAuth(identity_token="old")),
        ("Bearer", 401, RegistryAuth(registry_token="old")),
    ],
)
async def test_pull_with_expired_login_uses_the_helper(
    store: ImageStore,
    host: str,
    registry: Registry,
    install: Install,
    scheme: str,
    status: int,
    expired: RegistryAuth,
) -> None:
    registry.locked, registry.wrong_login_status = scheme, status
    program = install(GIVES)
    assert (await store.pull(f"{host}/x:1", expired)).repo_tags == (f"{host}/x:1",)
    assert program.with_name(f"{program.name}.asked").read_text() == f"get {host}\n"
    with pytest.raises(NotFound, match=r"manifest for .* not found"):
        await store.pull(f"{host}/x:2", expired)


@pytest.mark.parametrize(
    ("login", "script"), [(EXPIRED, "exit 3"), (EXPIRED, GIVES_EXPIRED), (None, GIVES_EXPIRED)]
)
async def test_public_image_is_pulled_anonymously_after_all_logins_fail(
    store: ImageStore,
    host: str,
    registry: Registry,
    install: Install,
    login: RegistryAuth | None,
    script: str,
) -> None:
    registry.locked, registry.is_public = "Bearer", True
    install(script)
    assert (await store.pull(f"{host}/x:1", login)).repo_tags == (f"{host}/x:1",)


@pytest.mark.parametrize(
    ("script", "reason"), [("exit 3", "exit status 3"), (GIVES_EXPIRED, "no login")]
)
async def test_error_for_expired_login_also_says_why_the_helper_failed(
    store: ImageStore, host: str, registry: Registry, install: Install, script: str, reason: str
) -> None:
    registry.locked = "Basic"
    install(script)
    with pytest.raises(Unauthenticated, match=f"or password; .*helper.*{reason}"):
        await store.pull(f"{host}/x:1", EXPIRED)


async def test_public_registry_needs_no_helper(
    store: ImageStore, host: str, install: Install
) -> None:
    install("exit 3")
    assert (await store.pull(f"{host}/x:1")).repo_tags == (f"{host}/x:1",)


@pytest.mark.parametrize(
    "script",
    [
        "echo credentials not found in native keychain; exit 1",
        """echo '{"ServerURL": "r.example", "Username": "", "Secret": ""}'""",
    ],
)
async def test_pull_is_denied_when_helper_has_no_credentials(
    store: ImageStore, host: str, registry: Registry, install: Install, script: str
) -> None:
    registry.locked = "Bearer"
    install(script)
    with pytest.raises(NotFound, match="may require 'docker login'"):
        await store.pull(f"{host}/x:1")


async def test_error_for_rejected_credentials_names_the_helper(
    store: ImageStore, host: str, registry: Registry, install: Install
) -> None:
    registry.locked = "Basic"
    install(f"""echo '{{"Username": "me", "Secret": "{SECRET}"}}'""")
    with pytest.raises(Unauthenticated, match="refuses the credentials of docker-credential-x"):
        await store.pull(f"{host}/x:1")


@pytest.mark.parametrize(
    ("script", "reason"),
    [
        (f"echo {SECRET}; echo {SECRET} >&2; exit 3", "failed with exit status 3"),
        (f"echo {SECRET}", "did not print JSON with Username and Secret"),
        (f"""echo '{{"Username": "{SECRET}"}}'""", "did not print JSON"),
        (f"yes {SECRET}", "did not print JSON"),
        (f"echo {SECRET}; exec sleep 60", r"did not respond within 0\.5 s"),
    ],
)
async def test_broken_helper_error_names_it_without_leaking_its_output(
    install: Install, caplog: pytest.LogCaptureFixture, script: str, reason: str
) -> None:
    install(script)
    with (
        caplog.at_level(logging.DEBUG),
        pytest.raises(FailedPrecondition, match=f"docker-credential-x {reason}") as failure,
    ):
        await ask_helper("docker-credential-x", "r.example", seconds=0.5)
    assert "echo r.example | docker-credential-x get" in str(failure.value)
    assert SECRET not in f"{failure.value}{failure.value.__cause__}{caplog.text}"


async def test_missing_or_non_executable_helper_is_reported(install: Install) -> None:
    with pytest.raises(FailedPrecondition, match="docker-credential-y is not installed"):
        await ask_helper("docker-credential-y", "r.example")
    install("").chmod(0o644)
    with pytest.raises(FailedPrecondition, match="cannot be run: Permission denied"):
        await ask_helper("docker-credential-x", "r.example")


async def test_helper_can_return_an_identity_token(install: Install) -> None:
    install("""echo '{"Username": "<token>", "Secret": "kept"}'""")
    found = await ask_helper("docker-credential-x", "docker.io")
    assert found == RegistryAuth(identity_token="kept")


async def test_push_without_credentials_uses_the_helper(
    store: ImageStore, real_registry: str, install: Install
) -> None:
    name = f"{real_registry}/x:1"
    await store.load(pieces(docker_archive(tar(entry("f", b"hello")), tags=(name,))))
    install(GIVES)
    with pytest.raises(Unauthenticated, match="refuses the credentials of docker-credential-x"):
        await Pusher(store).push(parse_reference(name), None, lambda _: None)
    install("""echo '{"Username": "tester", "Secret": "secret"}'""")
    with pytest.raises(Unauthenticated):  # a push never changes to another account
        await Pusher(store).push(parse_reference(name), EXPIRED, lambda _: None)
    pushed = await Pusher(store).push(parse_reference(name), None, lambda _: None)
    assert (await store.puller.describe(name)).digest == pushed.digest
