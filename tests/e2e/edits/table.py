"""A year of edits of one app, whose frontend `web` needs the backend `api` for its page.

A row allows a gap only in these cases, and says which one applies:

- the owner's `update_config` asks for it;
- the old and the new task cannot share something, such as a volume or a port;
- the service changes between replicated and global;
- the program that gives up its domain changes its own port.
"""

from typing import Any

from tests.e2e.edits.projects import (
    DOMAIN,
    HEALTH_CHECK,
    OTHER_PORT,
    PORT,
    SITE,
    Edit,
    Outcome,
    Project,
    backend,
    database,
    frontend,
    job,
    program,
    sidecar,
    worker,
)

OLD, NEW_WEB, NEW_API, NEW = "web:1 api:1", "web:2 api:1", "web:1 api:2", "web:2 api:2"
PUBLISHED, OTHER_PUBLISHED = f"http://node:{PORT}/", f"http://node:{OTHER_PORT}/"
RELEASE_2, ON_8080 = {"RELEASE": "2"}, {"PORT": "8080"}
STOP_FIRST = {"update_config": {"order": "stop-first", "failure_action": "rollback"}}
GLOBAL, DNSRR, CRASH = {"mode": "global"}, {"endpoint_mode": "dnsrr"}, "false"
ONE, TWO, THREE = {"replicas": 1}, {"replicas": 2}, {"replicas": 3}
LIMITS = {"resources": {"limits": {"memory": "64M"}, "reservations": {"memory": "16M"}}}
BACK, BOTH_NETWORKS = ["back"], ["default", "back"]
AFTER_JOB = {"migrate": {"condition": "service_completed_successfully"}}

AFTER_HEALTHY_API = {"api": {"condition": "service_healthy"}}


def app(pages: str | dict[str, str] = OLD, **changes: Any) -> Project:
    """Return the usual project, with other or further services."""
    return Project(pages, **{"web": frontend(), "api": backend()} | changes)


def on(node: str) -> dict[str, Any]:
    return {"placement": {"constraints": [f"node.hostname=={node}"]}}


def with_env_file(release: int) -> Project:
    files = {"api.env": f"RELEASE={release}"}
    return app(f"web:1 api:{release}", api=backend(env_file="api.env"), files=files)


def with_file(release: int, kind: str, mount: str | dict[str, str]) -> Project:
    """Return a project whose backend reads its release from a secret or a config."""
    top, files = {kind: {"release": {"file": "release"}}}, {"release": str(release)}
    return app(f"web:1 api:{release}", api=backend(**{kind: [mount]}), top=top, files=files)


def with_bind(release: int) -> Project:
    web = frontend(volumes=["./release:/etc/release:ro"])
    return app(f"web:{release} api:1", web=web, files={"release": str(release)})


def with_alias(alias: str) -> Project:
    api = backend(networks={"default": {"aliases": [alias]}})
    return app(web=frontend(needs=alias, depends_on=["api"]), api=api)


def with_network(name: str) -> Project:
    return app(web=frontend(networks=[name]), api=backend(networks=[name]))


def with_database(release: int = 1, name: str = "db", networks: str = "default") -> Project:
    api = backend(needs=name, networks=sorted({"default", networks}))
    services = {name: database(release, networks=[networks])}
    return app(f"{OLD} {name}:{release}", api=api, **services)


def with_sidecar(web: int = 1, side: int = 1) -> Project:
    owner = frontend(web, WITH_SIDE, depends_on=["api"])
    return app(f"web:{web} api:1 side:{side}", web=owner, side=sidecar(side))


def with_job(release: int) -> Project:
    api = backend(release, depends_on=AFTER_JOB)
    return app(f"web:1 api:{release}", api=api, migrate=job(release))


def with_port(port: Any, release: int = 1, name: str = "web", **keys: Any) -> Project:
    """Return a project whose frontend has a published port, and no domain."""
    services = {name: backend(release, "api", ports=[port], **keys)}
    return Project({PUBLISHED: f"{name}:{release} api:1"}, api=backend(), **services)


def with_secret_url(name: str) -> Project:
    """Return a project in which only a secret says that `web` calls the backend."""
    top, files = {"secrets": {"needs": {"file": "needs"}}}, {"needs": f"http://{name}/"}
    services = {"web": frontend(needs="", secrets=["needs"]), name: program()}
    return Project(f"web:1 {name}:1", top=top, files=files, **services)


def with_name(key: str, name: str) -> Project:
    """Return a project whose frontend calls the backend by the name in this Compose key."""
    return app(web=frontend(needs=name, depends_on=["api"]), api=backend(**{key: name}))


def with_labels(release: int, router: str, **options: str) -> Project:
    """Return a project whose frontend has Traefik labels, with these load balancer options."""
    balancer = {"server.port": "80"} | {k.replace("_", "."): v for k, v in options.items()}
    labels = {
        f"traefik.http.routers.{router}.rule": f"Host(`{DOMAIN}`)",
        f"traefik.http.routers.{router}.tls": "true",
        **{f"traefik.http.services.{router}.loadbalancer.{k}": v for k, v in balancer.items()},
    }
    keys = {
        "labels": {"traefik.enable": "true"} | labels,
        "x-shoal-release": {"duration": "5s"},
    }
    return app(f"web:{release} api:1", web=program(release, "api", **keys))


def with_two_sites(main: str, other: str) -> Project:
    pages = {SITE: f"{main}:1 api:1", f"https://www.{DOMAIN}/": f"{other}:1 api:1"}
    return app(pages, **{main: frontend(), other: frontend(domain=f"www.{DOMAIN}:80")})


USUAL = app()
RENAMED_WEB = Project("site:2 api:1", site=frontend(2), api=backend())
RENAMED_API = Project("web:1 core:2", web=frontend(needs="core"), core=backend(2))
RENAMED_BOTH = Project("site:2 core:2", site=frontend(2, "core"), core=backend(2))
PROXIED = app(f"proxy:1 {OLD}", proxy=frontend(needs="web"), web=backend(needs="api"))
WITH_CACHE = app(f"{OLD} cache:1", api=backend(needs="cache"), cache=backend())
SPLIT = Project(
    "web:2 users:1 orders:1", web=frontend(2, "users orders"), users=backend(), orders=backend()
)
API_IN_BACK = app(NEW_WEB, web=frontend(2, networks=BOTH_NETWORKS), api=backend(networks=BACK))
HOST_PORT = {"target": 80, "published": PORT, "mode": "host"}
CONFIG = {"source": "release", "target": "/etc/release"}

ALIASED_API = Project(
    "web:1 core:2",
    web=frontend(depends_on=["core"]),
    core=program(2, networks={"default": {"aliases": ["api"]}}),
)
WITH_SIDE = "api 127.0.0.1:9000"

RELEASES = [
    Edit("frontend_image", USUAL, app(NEW_WEB, web=frontend(2)), default_canary=True),
    Edit("backend_image", USUAL, app(NEW_API, api=backend(2))),
    Edit("both_images", USUAL, app(NEW, web=frontend(2), api=backend(2))),
    Edit("backend_without_health_check", app(api=program()), app(NEW_API, api=program(2))),
    Edit("variable", USUAL, app(NEW_WEB, web=frontend(environment=RELEASE_2))),
    Edit("command", USUAL, app(NEW_API, api=backend(command="serve 2"))),
    Edit("env_file", with_env_file(1), with_env_file(2)),
    Edit("secret", with_file(1, "secrets", "release"), with_file(2, "secrets", "release")),
    Edit("config", with_file(1, "configs", CONFIG), with_file(2, "configs", CONFIG)),
    Edit("bind_mounted_file", with_bind(1), with_bind(2)),
]

SETTINGS = [
    Edit(
        "labels",
        USUAL,
        app(web=frontend(deploy={"labels": ["team=a"]}), api=backend(labels=["team=b"])),
    ),
    Edit("health_check_added", USUAL, app(NEW_WEB, web=frontend(2, healthcheck=HEALTH_CHECK))),
    Edit("health_check_removed", USUAL, app(NEW_API, api=program(2))),
    Edit("limits", USUAL, app(NEW_API, api=backend(2, deploy=LIMITS))),
    Edit("user", USUAL, app(NEW_API, api=backend(2, user="nobody"))),
    # Replicas alone make no release that could be rolled back, so `web` gets a new image too.
    Edit(
        "replicas_up",
        app(api=program()),
        app(NEW_WEB, web=frontend(2, deploy=TWO), api=program(deploy=TWO)),
    ),
    Edit(
        "replicas_down",
        app(web=frontend(deploy=TWO), api=backend(deploy=THREE)),
        app(NEW_WEB, web=frontend(2, deploy=ONE), api=backend(deploy=ONE)),
    ),
    Edit(
        "constraint",
        app(web=frontend(deploy=on("m1")), api=backend(deploy=on("w1"))),
        app(web=frontend(deploy=on("w1")), api=backend(deploy=on("m1"))),
    ),
    Edit("endpoint_mode", USUAL, app(NEW_API, api=backend(2, deploy=DNSRR))),
    Edit("frontend_mode", USUAL, app(NEW_WEB, web=frontend(2, deploy=GLOBAL)), gap=("web",)),
    Edit("backend_mode", USUAL, app(NEW_API, api=backend(2, deploy=GLOBAL)), gap=("api",)),
    Edit(
        "stop_first",
        app(api=backend(deploy=STOP_FIRST)),
        app(NEW_API, api=backend(2, deploy=STOP_FIRST)),
        gap=("api",),  # update_config
    ),
]

SERVICES = [
    Edit("dependency_added", USUAL, WITH_CACHE),
    Edit(
        "dependency_without_health_check_added",
        USUAL,
        app(f"{OLD} cache:1", api=backend(needs="cache"), cache=program()),
    ),
    Edit("dependency_dropped", WITH_CACHE, USUAL, remove_orphans=True),
    Edit("worker_dropped", app(mailer=worker()), USUAL, remove_orphans=True),
    Edit("frontend_renamed", USUAL, RENAMED_WEB, remove_orphans=True),
    Edit("frontend_renamed_keeping_orphan", USUAL, RENAMED_WEB),
    Edit("backend_renamed", USUAL, RENAMED_API, remove_orphans=True, default_canary=True),
    Edit("backend_renamed_keeping_orphan", USUAL, RENAMED_API),
    Edit(
        "backend_renamed_in_secret",
        with_secret_url("api"),
        with_secret_url("core"),
        remove_orphans=True,
    ),
    Edit("backend_renamed_with_old_name_as_alias", USUAL, ALIASED_API, remove_orphans=True),
    Edit("backend_renamed_with_alias_keeping_orphan", USUAL, ALIASED_API),
    Edit("both_renamed", USUAL, RENAMED_BOTH, remove_orphans=True),
    Edit("both_renamed_keeping_orphans", USUAL, RENAMED_BOTH),
    Edit("backend_split", USUAL, SPLIT, remove_orphans=True),
    Edit("backends_merged", SPLIT, USUAL, remove_orphans=True),
    Edit(
        "sidecar_added",
        USUAL,
        with_sidecar(web=2),
        default_canary=True,
    ),
    Edit(
        "sidecar_removed",
        with_sidecar(),
        app(NEW_WEB, web=frontend(2)),
        remove_orphans=True,
    ),
    Edit(
        "sidecar_added_to_backend_replicas",
        app(api=backend(deploy=TWO)),
        app(
            "web:1 api:2 side:1",
            api=backend(2, "127.0.0.1:9000", depends_on=[], deploy=TWO),
            side=sidecar()
            | {"network_mode": "service:api", "deploy": TWO, "depends_on": AFTER_HEALTHY_API},
        ),
    ),
    Edit(
        "sidecar_added_with_new_port",
        USUAL,
        app(
            "web:2 api:1 side:1",
            web=frontend(
                2, WITH_SIDE, f"{DOMAIN}:8080", depends_on=["api"], environment=ON_8080
            ),
            side=sidecar(),
        ),
    ),
    Edit("sidecar_owner_image", with_sidecar(), with_sidecar(web=2)),
    Edit("sidecar_image", with_sidecar(), with_sidecar(side=2), gap=("side",)),  # its port
    Edit("job_added", USUAL, with_job(2)),
    Edit("job_image", with_job(1), with_job(2)),
]

ROUTES = [
    Edit("domain_moved_to_proxy", USUAL, PROXIED),
    Edit("domain_moved_from_proxy", PROXIED, USUAL, remove_orphans=True),
    Edit("domains_swapped", with_two_sites("web", "blog"), with_two_sites("blog", "web")),
    Edit(
        "domain_added",
        USUAL,
        app(
            {SITE: OLD, f"https://www.{DOMAIN}/": OLD},
            web=frontend(domain=[f"{DOMAIN}:80", f"www.{DOMAIN}:80"]),
        ),
    ),
    Edit(
        "path_routed_to_new_service",
        app({SITE: OLD, f"{SITE}api/": OLD}),
        app(
            {SITE: OLD, f"{SITE}api/": "rest:1 api:1"}, rest=frontend(domain=f"{DOMAIN}/api:80")
        ),
    ),
    Edit(
        "routed_port",
        USUAL,
        app(NEW_WEB, web=frontend(2, domain=f"{DOMAIN}:8080", environment=ON_8080)),
    ),
    Edit(
        "published_port_added",
        USUAL,
        app({SITE: OLD, PUBLISHED: "api:1"}, api=backend(ports=[f"{PORT}:80"])),
    ),
    Edit(
        "published_port_number",
        app({SITE: OLD, PUBLISHED: OLD}, web=frontend(ports=[f"{PORT}:80"])),
        app({SITE: OLD, OTHER_PUBLISHED: OLD}, web=frontend(ports=[f"{OTHER_PORT}:80"])),
    ),
    Edit(
        "published_port_target",
        with_port(f"{PORT}:80"),
        with_port(f"{PORT}:8080", 2, environment=ON_8080),
    ),
    Edit(
        "second_published_port_added",
        with_port(f"{PORT}:80"),
        Project(
            {PUBLISHED: NEW_WEB, OTHER_PUBLISHED: NEW_WEB},
            web=backend(2, "api", ports=[f"{PORT}:80", f"{OTHER_PORT}:80"]),
            api=backend(),
        ),
    ),
    Edit(
        "published_port_to_host_mode",
        with_port(f"{PORT}:80", deploy=GLOBAL),
        with_port(HOST_PORT, 2, deploy=GLOBAL),
        gap=("web",),  # the port of the host
    ),
    Edit(
        "traefik_labels_changed",
        with_labels(1, "old"),
        with_labels(2, "new", healthcheck_path="/health", sticky_cookie="true"),
    ),
    Edit("domain_replaced_by_labels", USUAL, with_labels(2, "shop")),
    Edit(
        "publisher_renamed",
        with_port(f"{PORT}:80"),
        with_port(f"{PORT}:80", 2, "site"),
        gap=("web", "site"),  # the published port
        remove_orphans=True,
    ),
    Edit(
        "host_port_image",
        with_port(HOST_PORT, deploy=GLOBAL),
        with_port(HOST_PORT, 2, deploy=GLOBAL),
        gap=("web",),  # the port of the host
    ),
]

NETWORKS = [
    Edit("network_added", USUAL, app(NEW_API, api=backend(2, networks=BOTH_NETWORKS))),
    Edit("network_renamed", with_network("inner"), with_network("private")),
    Edit("network_split", USUAL, API_IN_BACK, default_canary=True),
    Edit("networks_merged", API_IN_BACK, USUAL),
    Edit("alias_renamed", with_alias("store"), with_alias("shop")),
    Edit("hostname_renamed", with_name("hostname", "store"), with_name("hostname", "shop")),
    Edit(
        "container_name_renamed",
        with_name("container_name", "store"),
        with_name("container_name", "shop"),
    ),
]

DATA = [
    Edit("volume_added", USUAL, app(NEW_WEB, web=frontend(2, volumes=["uploads:/uploads"]))),
    Edit(
        "volume_added_to_backend",
        USUAL,
        app(NEW_API, api=backend(2, volumes=["cache:/cache"])),
    ),
    Edit("database_added", USUAL, with_database()),
    Edit("database_image", with_database(), with_database(2), gap=("db",)),  # its volume
    Edit(
        "database_moved_to_network",
        with_database(),
        with_database(networks="back"),
        gap=("db",),  # its volume
    ),
    Edit(
        "database_renamed",
        with_database(),
        with_database(name="store"),
        gap=("db", "store"),  # their volume
        remove_orphans=True,
    ),
]

COMBINATIONS = [
    Edit(
        "renamed_into_new_network",
        USUAL,
        Project(
            "site:2 core:2",
            site=frontend(2, "core", networks=BACK),
            core=program(2, networks=BACK, deploy=TWO),
        ),
        remove_orphans=True,
    ),
    Edit(
        "backend_renamed_and_frontend_gets_volume",
        USUAL,
        Project(
            "web:2 core:2",
            web=frontend(2, "core", volumes=["uploads:/uploads"]),
            core=program(command="serve 2"),
        ),
        remove_orphans=True,
    ),
    Edit(
        "proxy_with_new_network",
        USUAL,
        app(
            f"proxy:1 {NEW}",
            proxy=frontend(needs="web", depends_on={"web": {"condition": "service_healthy"}}),
            web=backend(2, "api", networks=BOTH_NETWORKS),
            api=backend(2, networks=BACK),
        ),
    ),
    Edit(
        "proxy_with_new_port_and_network",
        USUAL,
        app(
            f"proxy:1 {NEW}",
            proxy=frontend(needs="web:8080", depends_on=["web"]),
            web=backend(2, "api", environment=ON_8080, networks=BOTH_NETWORKS),
            api=backend(2, networks=BACK),
        ),
        gap=("web",),  # its new port
    ),
]

UNFINISHED = [
    Edit("crashing_backend", USUAL, app(api=program(command=CRASH)), outcome=Outcome.FAILED),
    Edit(
        "frontend_answers_500",
        USUAL,
        app(web=frontend(2, "127.0.0.1:1", depends_on=["api"])),
        outcome=Outcome.FAILED,
        default_canary=True,
    ),
    Edit(
        "crashing_renamed_frontend",
        USUAL,
        Project("", site=frontend(command=CRASH), api=backend()),
        remove_orphans=True,
        outcome=Outcome.FAILED,
    ),
    Edit(
        "crashing_renamed_publisher",
        app({SITE: OLD, PUBLISHED: OLD}, web=frontend(ports=[f"{PORT}:80"])),
        Project(
            {SITE: "", PUBLISHED: ""},
            site=frontend(command=CRASH, ports=[f"{PORT}:80"], depends_on=[]),
            api=backend(),
        ),
        gap=("web",),  # the published port
        remove_orphans=True,
        outcome=Outcome.FAILED,
    ),
    Edit(
        "crashing_frontend_with_network_split",
        USUAL,
        app(web=frontend(command=CRASH, networks=BOTH_NETWORKS), api=backend(networks=BACK)),
        outcome=Outcome.FAILED,
    ),
    Edit(
        "crashing_global_frontend",
        USUAL,
        app(web=frontend(command=CRASH, deploy=GLOBAL)),
        gap=("web",),
        outcome=Outcome.FAILED,
    ),
    Edit(
        "crashing_added_sidecar",
        USUAL,
        app(
            web=frontend(2, WITH_SIDE, depends_on=["api"]),
            side=sidecar() | {"command": CRASH},
        ),
        outcome=Outcome.FAILED,
    ),
    Edit(
        "failing_migration",
        USUAL,
        app(api=backend(2, depends_on=AFTER_JOB), migrate=job(2, CRASH)),
        outcome=Outcome.FAILED,
    ),
    Edit(
        "preview_with_renamed_backend",
        USUAL,
        RENAMED_API,
        remove_orphans=True,
        outcome=Outcome.HELD,
    ),
    Edit("preview_held", USUAL, app(NEW_WEB, web=frontend(2)), outcome=Outcome.HELD),
    Edit("preview_with_network_split", USUAL, API_IN_BACK, outcome=Outcome.PROMOTED),
]

EDITS = [
    *(*RELEASES, *SETTINGS, *SERVICES, *ROUTES),
    *(*NETWORKS, *DATA, *COMBINATIONS, *UNFINISHED),
]
