"""A plan has one line for each path, and advice that fits it."""

from manager.apps.services.mount_summary import PathLine, merged_lines
from shoal.model.apps.files.project_binds import PathKind
from tests.unit.manager.apps.app_cluster import AppCluster, project, simulated
from tests.unit.manager.apps.bind_project import BindProject, Local, binding
from tests.unit.manager.apps.placed_apps import ALL, app, bind, hosts, service


@simulated
async def test_settings_of_many_services_get_one_line(shop: AppCluster) -> None:
    sentry = BindProject(shop)
    sentry.folder = {"./sentry": Local(untracked="sentry.conf.py")}
    document = project(**{name: binding("./sentry:/etc/sentry") for name in "abcde"})
    plan = await sentry.plan(document)
    (line,) = plan.notices
    assert line.startswith(
        "services a and 4 more: ./sentry becomes volume shop_sentry; it gets"
    )
    (risk,) = plan.risks
    assert "database" not in risk.message
    assert "move" not in risk.message


@simulated
async def test_host_path_of_several_services_gets_one_line(shop: AppCluster) -> None:
    writer = service(bind("/srv/x", create_host_path=True))
    document = app(a=writer, b=writer)
    await shop.deploy(document)
    (node,) = hosts(shop, "a", "b")
    assert shop.notices == (
        f"services a, b: /srv/x is created on {node}; the services are pinned to that node"
    )


@simulated
async def test_plural_of_a_line_leaves_its_path_unchanged(shop: AppCluster) -> None:
    writer = service(bind("/srv/the service", create_host_path=True))
    await shop.deploy(app(a=writer, b=writer))
    assert shop.notices.startswith("services a, b: /srv/the service is created on")


@simulated
async def test_system_path_of_every_node_is_named_only_in_a_dry_run(shop: AppCluster) -> None:
    shop.node_files.put("/proc", *ALL)
    document = app(exporter=service(bind("/proc", read_only=True), deploy={"mode": "global"}))
    assert len((await BindProject(shop).plan(document)).notices) == 1
    await shop.deploy(document)
    assert shop.notices == ""


def test_services_that_differ_share_the_line_of_their_path() -> None:
    assert merged_lines(
        [
            PathLine("b", "/x", "/x does not pin the service", "", is_new=False),
            PathLine("a", "/y", "/y stays", "", is_new=False),
            PathLine("a", "/x", "/x pins the service", "", is_new=True),
        ]
    ) == (
        ["service a: /x pins the service. For service b: /x does not pin the service"],
        ["service a: /y stays"],
    )


@simulated
async def test_folders_for_exchanging_files_get_a_warning_once(shop: AppCluster) -> None:
    paperless = BindProject(shop)
    document = project(
        web=binding("./consume:/app/consume", "./out:/app/export", "./data:/app/data")
    )
    incoming, outgoing = (await paperless.plan(document)).warnings
    assert "put into ./consume after" in incoming
    assert "/srv/consume:/app/consume" in incoming
    assert "writes to ./out stay in a volume" in outgoing
    await paperless.deploy(document)
    assert incoming in shop.notices
    await paperless.deploy(document)
    assert shop.notices == ""
    assert len((await paperless.plan(document)).warnings) == 2


@simulated
async def test_only_a_file_that_alone_pins_its_service_should_be_read_only(
    shop: AppCluster,
) -> None:
    blog = BindProject(shop)
    file = Local(tracked="", untracked="rows", kind=PathKind.FILE)
    blog.folder = dict.fromkeys(("./a.sqlite3", "./a.conf", "./b.conf", "./e.conf"), file)
    blog.folder["./conf"] = Local()
    document = project(
        a=binding("./a.conf:/a.conf"),
        b=binding("./b.conf:/b.conf", "./data:/data"),
        c=binding("./a.sqlite3:/a.sqlite3"),
        d=binding("./conf:/etc/app"),
        e=binding("./e.conf:/e.conf", deploy={"replicas": 2}),
    )
    (advice,) = (line for line in (await blog.plan(document)).notices if ":ro lets" in line)
    assert advice.endswith("If the app only reads ./a.conf, :ro lets it move freely")
