"""What the commits of a source may use, with real Compose files and in virtual time."""

import asyncio
import json
from types import SimpleNamespace

import msgspec
import pytest
from msgspec.structs import replace

from manager.access.visible_objects import VisibleObjects
from manager.api.gateway.app_responses import confine
from manager.apps.commands.image_update import update_intent
from manager.automation.outdated_images.check import check_apps
from manager.backup.volumes.dump_services import dump_loader
from manager.backup.volumes.node_jobs import NodeJobs
from manager.cluster_objects.credentials import registry_auth_of
from manager.cluster_objects.image_logins import login_of, source_login
from manager.state import pauses
from manager.state.source_grants import job_apps
from shoal.common.engine_http.callers import acting_as, current_caller
from shoal.common.engine_http.error_responses import response_to
from shoal.model.access.image_names import NameChanges
from shoal.model.api.apps.deploys import UpdateRequest
from shoal.model.api.node_checks.host_paths import PathKind
from shoal.model.api.routes.shoal_routes import APP_DEPLOY
from shoal.model.backups.take_over import PENDING, PendingTakeOver
from shoal.model.changes import Delete, Group, Update
from shoal.model.defaults import image_of
from shoal.model.errors import NotFound, PermissionDenied
from shoal.model.formats.registry_auth import RegistryAuth, decode_auth
from shoal.model.git.grant_names import parse_grant
from shoal.model.git.grants import GitGrants
from shoal.model.git.sources import GitSource
from shoal.model.volumes.snapshot_content import SnapshotContent
from tests.doubles.git_jobs import person
from tests.integration.compose.settings_app import ORIGIN, SettingsApp
from tests.simulation.app_model.connections import serving_agent
from tests.unit.manager.apps.volumes.test_volume_removal import Nodes, volume
from tests.unit.manager.automation.git.git_cluster import GitCluster, deployed, with_git

TOKEN = replace(person("ci", "deployer", "shop"), via="")  # so it needs no stored account
DEPLOYER = replace(TOKEN, name="dev", role="deployer")
CLOCK = "volumes: ['/etc/localtime:/etc/localtime:ro']"
GRANT = "host-path /etc/localtime:ro"
MEDIA = "volumes: ['m:/m']", "volumes: {m: {name: media}}"
OTHER_URL = "git@git.test:other/shop.git"


def compose(web: str = CLOCK, rest: str = "", image: str = "v1") -> str:
    return f"services:\n  web: {{image: '{image}', {web}}}\n{rest}"


class Source(SettingsApp):
    def __init__(self, git: GitCluster) -> None:
        super().__init__(git.shop)
        self.git = git

    @property
    def job(self):
        return person("git:shop", "deployer", *job_apps(self.git.memory, "shop"))

    async def grant(self, *texts: str, field: str = "Add", **more) -> dict:
        grants = [parse_grant(*text.split()) for text in texts]
        (line,) = await self.git.send("POST", "shop/git/grants", {field: grants, **more})
        return json.loads(line)

    async def push(self, text: str, branch: str = "main", **files: str) -> str:
        """Return why the commit is not deployed, or ""."""
        with acting_as(self.job):
            project = await self.load({"compose.yaml": text, **files})
        body = {"Document": project.document, "Files": project.files, "Origin": ORIGIN}
        body |= {"Written": project.written, "Variables": project.variables}
        body |= {"Confirmed": ["volume-detached"]}  # some commits drop a granted volume
        self.git.git.push(lambda: body, branch)
        await self.git.wake()
        await asyncio.sleep(50)
        status = await self.git.status()
        (result,) = [one for one in (status.head, *status.reviews) if one.branch == branch]
        return (
            "" if result.state in ("deployed", "unchanged") else result.message or result.state
        )


def with_source(test):
    async def run(git: GitCluster) -> None:
        async def answer(node, path, headers):
            is_list = path == "/volumes"
            return (
                (200, b'{"Volumes": []}')
                if is_list
                else await git.shop.answer(node, path, headers)
            )

        git.manager.agents.connect = serving_agent(answer)
        await deployed(git)
        await test(Source(git))

    return with_git(run)


@with_source
async def test_refusal_names_one_command_for_all_services(app: Source):
    text = compose(
        CLOCK, f"  hub: {{image: v1, devices: ['/dev/zero:/dev/x:r'], {MEDIA[0]}}}\n{MEDIA[1]}"
    )
    words = (await app.push(text)).split("`")[1].split(" --")
    assert set(words) == {
        "shoal git grant shop",
        GRANT,
        "volume media:rw",
        "device /dev/zero:r",
    }
    await app.grant(*words[1:])
    assert "correct the path" in await app.push(text)
    app.cluster.node_files.put("/dev/zero", "m2", kind=PathKind.DEVICE)
    assert await app.push(text) == ""
    assert await app.push(text.replace("v1", "v2")) == ""
    assert await app.push(compose("")) == ""


async def _mount_in_other_app(app: Source, name: str) -> None:
    mounts = [{"Type": "volume", "Source": name, "Target": "/m"}]
    spec = {"Name": "player_web", "Labels": {"com.docker.stack.namespace": "player"}}
    spec["TaskTemplate"] = {"ContainerSpec": {"Image": "v1", "Mounts": mounts}}
    await app.git.send("POST", "/services/create", spec)


@with_source
async def test_gateway_leaves_the_names_in_a_grant_command(app: Source):
    async def body():
        yield response_to(refusal.value).body

    await _mount_in_other_app(app, "media")
    with acting_as(app.job), pytest.raises(PermissionDenied) as refusal:
        await app.deploy(compose("volumes: ['m:/m', '/srv/player_web:/p']", MEDIA[1]))
    headers = {"content-type": "application/json"}
    answer = SimpleNamespace(is_error=True, headers=headers, body=body())
    confine(app.git.memory, app.job.apps, APP_DEPLOY, answer)
    text = b"".join([chunk async for chunk in answer.body]).decode()
    assert "--volume media:rw" in text
    assert "--host-path /srv/player_web:rw" in text


@with_source
async def test_token_sees_a_granted_volume_but_not_who_else_mounts_it(app: Source):
    await _mount_in_other_app(app, "media")
    (grant,) = (await app.grant("volume media"))["Grants"]
    assert "also mounted by player_web" in grant["Effect"]
    (listing,) = await app.git.send("GET", "shop/git/grants", caller=TOKEN)
    assert b"volume media, also mounted outside this app" in listing
    assert b"player" not in listing
    visible = VisibleObjects(app.git.memory, TOKEN.apps)
    assert visible.redacted("volume media, player_web") == "volume media, (hidden)"


@with_source
async def test_grant_covers_only_its_exact_name_and_mode(app: Source):
    await app.grant("host-path /srv/a:ro", "device /dev/zero:r", "volume media:ro")
    bind = "volumes: [{type: bind, source: /srv/a, target: /a, read_only: true, bind: {%s}}]"
    root = "volumes: {m: {name: media, driver_opts: {type: none, o: bind, device: /}}}"
    for *parts, expected in (
        ("volumes: ['/srv/a:/a']", "--host-path /srv/a:rw`"),
        ("volumes: ['/srv/a/b:/a:ro']", "--host-path /srv/a/b:ro`"),
        ("volumes: ['/srv/ab:/a:ro']", "--host-path /srv/ab:ro`"),
        (bind % "recursive: writable", "--host-path /srv/a:rw`"),
        (bind % "propagation: rshared", "cannot be granted"),
        ("devices: ['/dev/zero:/dev/zero:w']", "--device /dev/zero:rw`"),
        ("volumes: ['/srv/a:/a:ro'], cap_add: [SYS_ADMIN]", "cannot be granted"),
        (*MEDIA, "--volume media:rw`"),
        ("volumes: ['m:/m:ro']", root, "driver options"),
    ):
        assert expected in await app.push(compose(*parts)), parts
    assert (
        await app.push(compose("volumes: ['/srv/a/:/a:ro', 'own:/b']", "volumes: {own: {}}"))
        == ""
    )


@with_source
async def test_granted_volume_keeps_the_driver_options_of_an_admin(app: Source):
    nfs = "volumes: {m: {driver_opts: {type: nfs, o: addr=nas.test, device: ':/a'}}}"
    await app.deploy(compose(MEDIA[0], nfs))
    assert "--volume shop_m:rw`" in await app.push(compose(MEDIA[0], nfs, "v2"))
    await app.grant("volume shop_m")
    assert await app.push(compose(MEDIA[0], nfs, "v2")) == ""
    assert "driver options" in await app.push(compose(MEDIA[0], nfs.replace(":/a", ":/b")))


async def _to_other_url_and_back(app: Source) -> None:
    assert "lapsed" in " ".join((await app.git.add(URL=OTHER_URL)).notices)
    await app.git.add()


async def _to_other_branch_and_back(app: Source) -> None:
    app.git.git.heads["next"] = app.git.git.heads["main"]
    await app.git.add(Branch="next")
    await app.git.add(Branch="main")


async def _changed_and_back_by_older_manager(app: Source) -> None:
    source = replace(app.git.memory.keyed(GitSource, "shop"), updated_at=app.clock.now())
    await app.operations.writer.write(lambda: (Group((Update(source),)), None))
    await asyncio.sleep(1)
    await app.git.add(Refresh="@daily")


async def _removed_and_added(app: Source) -> None:
    await app.git.send("DELETE", "shop/git")
    await app.git.add()


async def _revoked(app: Source) -> None:
    assert "Service web still has" in (await app.grant(RevokeAll=True))["Notices"][0]


@pytest.mark.parametrize(
    "end",
    [
        _to_other_url_and_back,
        _to_other_branch_and_back,
        _changed_and_back_by_older_manager,
        _removed_and_added,
        _revoked,
    ],
)
def test_ended_grant_and_login_do_not_return(end):
    async def test(app: Source) -> None:
        await app.grant("volume media", "login r.test/a", Username="ada", Password="hunter22")
        await app.git.add(Refresh="@weekly")
        assert await app.push(compose(*MEDIA, "r.test/a:1")) == ""
        await end(app)
        assert not login_of(app.git.memory, app.operations.sealer, [app.cluster.service("web")])
        assert "--volume media:rw`" in await app.push(compose(*MEDIA, "v2"))
        assert len((await app.grant(GRANT))["Grants"]) == 1
        assert "--volume media:rw`" in await app.push(compose(*MEDIA, "v2"))
        assert not app.git.memory.keyed(GitGrants, "shop").sealed

    with_source(test)()


@pytest.mark.parametrize("parts", [(CLOCK, ""), MEDIA])
def test_granted_service_is_privileged_for_deployers_and_review_apps(parts):
    async def test(app: Source) -> None:
        await app.grant(GRANT, "volume media")
        assert await app.push(compose(*parts)) == ""
        for caller in (TOKEN, DEPLOYER):
            for change in (
                lambda: app.deploy(compose(*parts, "v2")),
                lambda: app.set("web", no_deploy=True, LD_PRELOAD="/x"),
                lambda: app.rollback(1),
            ):
                with acting_as(caller), pytest.raises(PermissionDenied):
                    await change()
        await app.git.add(Review=["f"], ReviewDomain="review.test")
        assert "A review app is kept apart" in await app.push(compose(*parts), "f")

    with_source(test)()


@with_source
async def test_only_values_of_admins_reach_a_granted_service(app: Source):
    await app.grant(GRANT)
    with acting_as(TOKEN):
        await app.set(MODE="sh")
        await app.set_secret(key=b"theirs")
    text = compose(
        CLOCK + ", command: '${MODE}', secrets: [key]", "secrets: {key: {file: key}}"
    )
    refusal = await app.push(text, key="x")
    assert "variable MODE, which ci has set" in refusal
    assert "`shoal env ls --reveal MODE --app shop`" in refusal
    await app.set(MODE="serve")
    refusal = await app.push(text, key="x")
    assert "secret key, which no admin has stored" in refusal
    assert "`shoal secret set key --app shop`" in refusal
    await app.set_secret(key=b"ours")
    assert await app.push(text, key="x") == ""
    assert (await app.set(MODE="work")).succeeded
    assert (await app.set_secret(key=b"new")).succeeded
    assert await app.push(text.replace("v1", "v2"), key="x") == ""
    assert (app.container("web").args, app.secrets("web")) == (("work",), {"key": b"new"})


@with_source
async def test_admin_s_value_gives_pushed_files_no_more_than_the_grants(app: Source):
    await app.grant(GRANT)
    assert await app.push(compose(CLOCK + ", privileged: '${DEBUG:-false}'")) == ""
    with pytest.raises(PermissionDenied, match="Privileged"):
        await app.set(DEBUG="true")


@with_source
async def test_push_changes_secrets_of_granted_service_but_reads_no_others(app: Source):
    await app.grant(GRANT)
    await app.set(OWN="own-value", VPN="vpn-value")
    rest = "  vpn: {image: v1, cap_add: [NET_ADMIN], secrets: [v]}\n"
    rest += "secrets: {v: {environment: VPN}, a: {environment: OWN}, b: {file: key}}"
    text = compose(CLOCK + ", secrets: [a, b]", rest)
    await app.deploy(text, {"key": "1"})
    for key in "23":
        assert await app.push(text, key=key) == ""
    assert "VPN" in await app.push(text.replace("OWN", "VPN"), key="3")
    assert "VPN" in await app.push(text.replace("[a, b]", "[a, b, v]"), key="3")
    assert app.secrets("web") == {"a": b"own-value", "b": b"3"}
    with acting_as(TOKEN):
        assert (await app.listed())["OWN"].value != "own-value"


@with_source
async def test_image_that_a_deployer_has_named_gets_no_grant(app: Source):
    await app.grant(GRANT)
    assert await app.push(compose("", image="shop-web")) == ""
    made = NameChanges(made=(f"docker.io/library/{image_of(app.cluster.service('web').spec)}",))
    with acting_as(TOKEN):
        await app.cluster.manager.checks.admit_names(made)
    assert "a deployer tagged" in await app.push(compose(image="shop-web"))
    with acting_as(app.job):
        await app.cluster.manager.checks.admit_names(made)
    assert await app.push(compose(image="shop-web")) == ""
    assert await app.push(compose(image="v2")) == ""
    with pytest.raises(PermissionDenied, match="a deployer tagged"):
        await app.deploy(compose("privileged: true", image="shop-web"))
    assert (await app.rollback(3)).succeeded


@with_source
async def test_push_gives_a_granted_service_a_sidecar(app: Source):
    await app.grant(GRANT)
    text = compose(CLOCK, "  side: {image: v1, network_mode: 'service:web'}")
    assert await app.push(text) == ""
    assert await app.push(text.replace("v1", "v2")) == ""


@with_source
async def test_grant_during_a_build_applies_and_a_revocation_too(app: Source):
    for image, field, is_refused in (("v2", "Add", False), ("v3", "Revoke", True)):
        pushing = app.git.group.create_task(app.push(compose(image=image)))
        await app.git.until(lambda: app.git.git.building)
        await app.grant(GRANT, field=field)
        assert bool(await pushing) is is_refused
    with pytest.raises(NotFound, match="nothing was revoked"):
        await app.grant(GRANT, field="Revoke")


@with_source
async def test_each_repository_has_its_own_login_which_only_the_source_stores(app: Source):
    await app.grant("login r.test/a", Username="ada", Password="hunter22")
    shown = await app.grant("login r.test/b", Username="bob", Password="hunter22")
    text = compose("", "  b: {image: r.test/b}\n  c: {image: r.test/a/c}", "r.test/a")
    assert await app.push(text) == ""
    services = [app.cluster.service(name) for name in ("web", "b", "c")]
    logins = [
        decode_auth(login_of(app.git.memory, app.operations.sealer, [s])) for s in services
    ]
    assert [login and login.username for login in logins] == ["ada", "bob", None]
    assert not any(service.registry_auth for service in services)
    assert b"hunter22" not in msgspec.json.encode((shown, app.git.git.jobs))


@pytest.mark.parametrize("kind", ["secret", "config"])
def test_external_object_of_unknown_author_needs_an_admin_s_deploy(kind):
    async def test(app: Source) -> None:
        await app.grant(GRANT)
        with acting_as(TOKEN):
            await app.deploy(
                compose(f"{kind}s: [k]", f"{kind}s: {{k: {{file: k}}}}"), {"k": "x"}
            )
        text = compose(
            f"{CLOCK}, {kind}s: [k]", f"{kind}s: {{k: {{external: true, name: shop_k}}}}"
        )
        assert f"external {kind} shop_k" in await app.push(text)
        await app.deploy(text)
        assert await app.push(text.replace("v1", "v2")) == ""

    with_source(test)()


@with_source
async def test_user_s_login_wins_until_a_pushed_image_or_a_new_stored_login(app: Source):
    def users() -> list[str]:
        """Of the last lookup, and of the pull."""
        memory, sealer = app.git.memory, app.operations.sealer
        service = app.cluster.service("web")
        pull = registry_auth_of(sealer, service) or source_login(memory, sealer, service.spec)
        return [decode_auth(sent).username for sent in (app.cluster.registry_headers[-1], pull)]

    own = {"r.test": RegistryAuth(username="admin", password="x")}
    await app.grant("login r.test/a", Username="source", Password="x")
    await app.deploy(compose("", image="r.test/a:1"), credentials=own)
    assert users() == ["admin", "admin"]
    assert await app.push(compose("", image="r.test/a:2")) == ""
    assert users() == ["source", "source"]
    for sent, user in (({}, "source"), (own, "admin")):
        request = UpdateRequest(credentials=sent)
        await update_intent(app.operations, app.cluster.answer, "shop", request)
        assert users()[0] == user
    await app.deploy(compose("", image="r.test/a:3"), credentials=own)
    await check_apps(app.operations, app.cluster.answer, ["shop"], fresh=True)
    assert users() == ["source", "admin"]
    await update_intent(app.operations, app.cluster.answer, "shop", UpdateRequest())
    assert users() == ["source", "admin"]
    await app.grant("login r.test/a", Username="renewed", Password="x")
    assert users()[1] == "renewed"


@with_source
async def test_grants_and_logins_outlast_the_pauses_of_a_restore(app: Source):
    manager, now = app.git.manager, app.clock.now()
    await app.grant(GRANT, "login r.test/a", Username="ada", Password="x")
    identity = PendingTakeOver.id_for(PENDING)
    await manager.create(PendingTakeOver(id=identity, backup_taken_at=now))
    await manager.write(*pauses.pause(app.git.memory, now))
    await manager.write(Delete(app.git.memory.find(identity)))
    await app.git.sync()
    assert await app.push(compose(image="r.test/a")) == ""
    assert login_of(app.git.memory, app.operations.sealer, [app.cluster.service("web")])


@with_source
async def test_lapse_names_the_service_that_still_follows_its_tag(app: Source):
    await app.grant(GRANT)
    assert (
        await app.push(compose(CLOCK + ", deploy: {labels: {shoal.update.schedule: '@daily'}}"))
        == ""
    )
    assert "remove the label shoal.update.schedule from the Compose file" in " ".join(
        (await app.git.add(URL=OTHER_URL)).notices
    )


@with_source
async def test_grant_that_amounts_to_root_says_so(app: Source):
    paths = ("/run:ro", "/srv/a", "/srv/a/b:ro", "/var/run/docker.sock:ro")
    shown = await app.grant(*(f"host-path {path}" for path in paths))
    assert ["become root" in grant["Effect"] for grant in shown["Grants"]] == [
        True,
        False,
        True,
        True,
    ]


@with_source
async def test_container_that_loads_a_dump_is_pulled_with_the_source_s_login(app: Source):
    await app.grant("login r.test/db", Username="ada", Password="x")
    assert await app.push(compose(MEDIA[0], "volumes: {m: {}}", "r.test/db")) == ""
    view = app.git.memory
    secrets = NodeJobs(view, app.git.manager.agents, app.operations.sealer)._secrets()
    node = view.node(app.operations.me)
    loader = dump_loader(view, node, "shop_m", SnapshotContent(), secrets)
    assert decode_auth(loader.task.registry_auth).username == "ada"


@with_source
async def test_stopped_container_with_a_revoked_volume_stays_privileged(app: Source):
    await app.grant("volume media")
    assert await app.push(compose(*MEDIA)) == ""
    assert await app.push(compose("")) == ""
    await app.grant(RevokeAll=True)
    assert await app.cluster.manager.checks.task_privileges("shop_web", ["media"])
    assert await app.push(compose("", image="v2")) == ""
    with acting_as(TOKEN):
        assert (await app.deploy(compose("", image="v3"))).succeeded
        with pytest.raises(PermissionDenied):
            await app.rollback(2)


@with_source
async def test_removal_of_the_source_says_that_deployers_get_its_volumes(app: Source):
    await app.grant("volume media")
    assert await app.push(compose(*MEDIA)) == ""
    (answer,) = await app.git.send("DELETE", "shop/git")
    assert b"Deployers and tokens of shop can now reach the volume media" in answer


@pytest.mark.parametrize("is_by_token", [False, True])
def test_removal_of_the_app_keeps_a_granted_volume_that_it_did_not_create(is_by_token):
    async def test(app: Source) -> None:
        await app.grant("volume media:ro")
        both = "volumes: ['m:/m:ro', 'own:/o']", "volumes: {m: {name: media}, own: {}}"
        assert await app.push(compose(*both)) == ""
        if is_by_token:
            assert await app.push(compose("")) == ""
            await app.grant(RevokeAll=True)
        nodes = Nodes(app.cluster, volume("media", app=""), volume("shop_own", app=""))
        with acting_as(TOKEN if is_by_token else current_caller()):
            removal = await nodes.remover.remove()
        assert (removal.volumes, removal.kept_volumes) == (("shop_own on w1",), ("media",))

    with_source(test)()


@pytest.mark.parametrize("ending", ["revoke", "git rm"])
def test_admins_removal_of_the_app_keeps_a_formerly_granted_volume(ending):
    async def test(app: Source) -> None:
        await app.grant("volume media")
        assert await app.push(compose(*MEDIA)) == ""
        if ending == "revoke":
            assert await app.push(compose("")) == ""
            tasks = [task for task in app.git.memory.tasks() if task.ended]
            await app.git.manager.write(*map(Delete, tasks))
            await app.grant(RevokeAll=True)
        else:
            await app.git.send("DELETE", "shop/git")
        remover = Nodes(app.cluster, volume("media", app="")).remover
        for removal in (await remover.plan(), await remover.remove()):
            assert (removal.volumes, removal.kept_volumes) == ((), ("media",))

    with_source(test)()


@with_source
async def test_read_only_grants_say_that_sockets_stay_usable(app: Source):
    shown = await app.grant("host-path /run/podman:ro", "host-path /srv:ro", "volume media:ro")
    effects = [grant["Effect"] for grant in shown["Grants"]]
    assert all("socket" in effect for effect in effects)
    assert ["become root" in effect for effect in effects] == [True, False, False]
