"""Converts fixed addresses and interface settings under a service's `networks`. Pure."""

from manager.apps.compose.document import is_external
from manager.apps.compose.element import Element
from shoal.model.services import endpoint_options
from shoal.model.services.endpoint_options import IPV6_ADDRESS, LINK_LOCAL_IPS, MAC_ADDRESS
from shoal.model.spec.network import ENABLE_IPV6, TRUE


def attachment_options(given: Element, network: Element, mac: Element | None) -> dict[str, str]:
    """Return the driver options for a service's attachment to a network.

    `mac` is the service's own `mac_address`, for its first network.
    """
    options = given["driver_opts"].text_map()
    for name in endpoint_options.OPTIONS:
        element = given[name.removeprefix(endpoint_options.PREFIX)]
        if name == MAC_ADDRESS and mac is not None and mac.text():
            if element.text().lower() not in ("", mac.text().lower()):
                mac.refuse(f"{element.path} has another value: remove one of the two")
            element = mac
        text = " ".join(element.texts()) if name == LINK_LOCAL_IPS else element.text()
        if not text:
            continue
        if name == IPV6_ADDRESS and not _may_have_ipv6(network):
            element.notice("not applied: the network has no enable_ipv6: true")
            continue
        try:
            options[name] = endpoint_options.parse_option(name, text)
        except ValueError as error:
            element.refuse(str(error))
    is_on_link = network["driver"].text() in ("macvlan", "ipvlan")
    if LINK_LOCAL_IPS in options and not is_on_link:
        given["link_local_ips"].notice(
            "on an overlay network, only containers on the same node reach these addresses"
        )
    if given["gw_priority"].integer() and not (is_on_link or is_external(network)):
        given["gw_priority"].notice(
            "counts only against macvlan and ipvlan networks: on all others, the default route"
            " goes through the task's node"
        )
    return options


def _may_have_ipv6(network: Element) -> bool:
    return (
        is_external(network)
        or network["enable_ipv6"].flag()
        or network["driver_opts"].text_map().get(ENABLE_IPV6) in TRUE
    )
