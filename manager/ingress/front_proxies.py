"""Checks and describes the proxies that stand in front of the ingress. Pure."""

from collections.abc import Iterable, Iterator
from itertools import product

from msgspec.structs import replace

from manager.state.view import View, ingress_of, public_addresses_of
from shoal.model.assignment import mesh_prefix6
from shoal.model.errors import InvalidArgument
from shoal.model.formats.addresses import is_ip_address
from shoal.model.formats.wording import first_names
from shoal.model.ingress.api import ProxyStatus
from shoal.model.ingress.front_proxies import (
    HEADERS,
    PROTOCOL,
    PROXY_PROTOCOL,
    TRUSTED_PROXY,
    FrontProxies,
    forgery_risk,
    is_within,
    parse_ranges,
    trusted_by,
)
from shoal.model.ingress.routes import HTTP, HTTPS
from shoal.model.ingress.settings import SETTINGS, IngressSettings

_NAMED = 5


def front_proxies(view: View) -> FrontProxies:
    """Return the stored proxies, or a record without any."""
    return view.keyed(FrontProxies, SETTINGS) or FrontProxies(id=FrontProxies.id_for(SETTINGS))


def changed_proxies(
    view: View, trusted: tuple[str, ...] | None, proxy_protocol: tuple[str, ...] | None
) -> FrontProxies:
    """Return the record with the given lists replaced; raise if one cannot be used."""
    record = front_proxies(view)
    if trusted is not None:
        record = replace(record, trusted=_checked(view, TRUSTED_PROXY, trusted))
    if proxy_protocol is not None:
        record = replace(record, proxy_protocol=_checked(view, PROXY_PROTOCOL, proxy_protocol))
    return record


def _checked(view: View, flag: str, texts: tuple[str, ...]) -> tuple[str, ...]:
    ranges, forwarders = parse_ranges(flag, texts), _forwarders(view)
    for text in ranges:
        if risk := forgery_risk(text, forwarders):
            raise InvalidArgument(
                f"{flag} {text} would let visitors forge their IP address: {risk}. Give only"
                " the addresses from which your proxies connect"
            )
    return ranges


def _forwarders(view: View) -> list[str]:
    """Return the ranges with the source addresses of the routing mesh's connections."""
    cluster, network = view.cluster(), ingress_of(view)
    pools = [pool.subnet for pool in network.pools] if network is not None else []
    return [*(pools or [cluster.node_pool]), mesh_prefix6(cluster.id)] if cluster else pools


def forgery_risks(view: View) -> Iterator[str]:
    """Yield a sentence for each trusted range that lets visitors forge their address.

    `--traefik-arg` accepts any range, and the ingress network can be replaced by another.
    """
    settings, record = view.keyed(IngressSettings, SETTINGS), front_proxies(view)
    arguments = settings.spec.traefik_arguments if settings is not None else ()
    sources = {TRUSTED_PROXY: record.trusted, PROXY_PROTOCOL: record.proxy_protocol}
    for group in (HEADERS, PROTOCOL):
        given = (text for name in (HTTP, HTTPS) for text in trusted_by(arguments, name, group))
        sources[f"--traefik-arg with {group}"] = tuple(dict.fromkeys(given))
    forwarders = _forwarders(view)
    for source, ranges in sources.items():
        for text in ranges:
            if risk := _risk_of(text, forwarders):
                yield f"{source} trusts {text}, so visitors can forge their IP address: {risk}"


def safe_settings(view: View) -> list[str]:
    """Return the words for `shoal ingress on` that remove only the forgeable ranges."""
    settings, forwarders = view.keyed(IngressSettings, SETTINGS), _forwarders(view)
    arguments = settings.spec.traefik_arguments if settings is not None else ()
    words = list(_safe_lists(front_proxies(view), forwarders))
    for argument in _safe_traefik_arguments(arguments, forwarders):
        words += "--traefik-arg", argument
    return words


def _safe_lists(record: FrontProxies, forwarders: list[str]) -> Iterator[str]:
    """Yield the flag and the new value of each list that has a forgeable range."""
    lists = {TRUSTED_PROXY: record.trusted, PROXY_PROTOCOL: record.proxy_protocol}
    for flag, ranges in lists.items():
        if len(kept := _safe_ranges(ranges, forwarders)) < len(ranges):
            yield flag
            yield ",".join(kept)


def _safe_traefik_arguments(arguments: Iterable[str], forwarders: list[str]) -> list[str]:
    """Return all of Traefik's arguments if one has to change; [""] removes them all.

    The values of the other arguments may be secret, so they are left to the reader, except
    `true` and `false`.
    """
    safe: list[str] = []
    is_changed = False
    for argument in arguments:
        places = product((HTTP, HTTPS), (HEADERS, PROTOCOL))
        trusted = [text for place in places for text in trusted_by([argument], *place)]
        name, sign, value = argument.lstrip("-").partition("=")
        if (kept := _safe_ranges(trusted, forwarders)) == trusted:
            is_switch = value.lower() in ("", "true", "false")
            safe.append(name + sign + (value if is_switch else "VALUE"))
            continue
        is_changed = True
        if kept:
            safe.append(f"{name}={','.join(kept)}")
    if not is_changed:
        return []
    return safe or [""]


def _safe_ranges(ranges: Iterable[str], forwarders: list[str]) -> list[str]:
    return [text for text in ranges if not _risk_of(text, forwarders)]


def _risk_of(text: str, forwarders: list[str]) -> str:
    try:
        return forgery_risk(text, forwarders)
    except ValueError:  # Traefik does not start, which the status reports
        return ""


def proxy_status(view: View) -> ProxyStatus:
    record = front_proxies(view)
    warnings = list(forgery_risks(view))
    ranges = (*record.trusted, *record.proxy_protocol)
    inside = sorted(
        node.hostname
        for node in (view.nodes() if ranges else ())
        if any(
            is_ip_address(address) and is_within(address, ranges)
            for address in (node.addr, *public_addresses_of(view, node))
        )
    )
    if inside:
        warnings.append(
            f"the trusted ranges contain {first_names(inside, _NAMED)}, so every program and"
            " container there can claim any visitor's IP address"
        )
    return ProxyStatus(
        trusted_proxies=record.trusted,
        proxy_protocol=record.proxy_protocol,
        warnings=tuple(warnings),
    )
