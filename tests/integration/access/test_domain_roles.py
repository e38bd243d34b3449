"""Who may change domains and create apps."""

from shoal.model.apps.domains import AddedDomain, AppDomains
from shoal.model.ingress.domain_label import DOMAIN_LABEL
from shoal.model.shoal_labels import DOMAIN_FROM_FLAG
from shoal.model.stack_labels import APP_LABEL
from tests.integration.access.test_roles import BIND, service

APPS = "/shoal/v1/apps"
PRIVILEGED = "services: {admin: {image: one, pull_policy: never, volumes: ['/srv:/srv']}}"


async def test_deployer_cannot_change_the_domains_of_a_privileged_service(port):
    labels = {APP_LABEL: "shop", DOMAIN_LABEL: "a.test", DOMAIN_FROM_FLAG: "true"}
    spec = service(Mounts=BIND) | {"Name": "shop_admin", "Labels": labels}
    await port.as_root("POST /services/create", spec)
    deployer, before = await port.certificate("deployer"), list(port.manager.memory.services())
    for body, cause in (
        ({"Add": ["b.test"]}, "the host mount /srv"),
        ({"Remove": ["a.test"]}, "the host mount /srv"),
        ({"Add": ["b.test"], "Email": "ann@example.com"}, "only an admin can give the email"),
    ):
        status, answer = await port.ask(f"POST {APPS}/shop/domains", deployer, body)
        assert (status, cause in answer["message"]) == (403, True), answer
    assert list(port.manager.memory.services()) == before
    assert not port.manager.memory.all_keyed(AppDomains)


async def test_domain_of_a_deployer_never_exposes_a_privileged_service(port):
    left = AddedDomain(service="admin", host="a.test")
    await port.manager.create(AppDomains(id=AppDomains.id_for("shop"), domains=(left,)))
    status, answer = await port.root.ask("POST", f"{APPS}/shop/new", {"Text": PRIVILEGED})
    assert (status, "the domain a.test, which a deployer" in answer["message"]) == (403, True)


async def test_deployer_cannot_paste_a_privileged_app(port):
    deployer = await port.certificate("deployer")
    for route in ("new/preview", "new"):
        status, answer = await port.ask(
            f"POST {APPS}/shop/{route}", deployer, {"Text": PRIVILEGED}
        )
        assert (status, "the host mount /srv" in answer["message"]) == (403, True), answer
