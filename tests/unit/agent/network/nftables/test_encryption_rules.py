"""Which packets may use the WireGuard tunnel, and which must use it."""

from agent.network.link_plan import kernel_names
from agent.network.nftables.encryption_rules import encryption_chains

NAMES = kernel_names("sh0")
TUNNEL = '{ "sh0-w0", "sh0-w1" }'


def test_tunnel_carries_all_and_only_encrypted_network_traffic() -> None:
    chains = encryption_chains(NAMES, 4790, {4101, 4100})
    vxlan = "udp dport 4790 @th,96,24 { 4100, 4101 }"
    for hook, side in (("input", "iifname"), ("output", "oifname")):
        assert chains[f"sealed_{hook}"] == (
            f"type filter hook {hook} priority -300;",
            f"{side} {TUNNEL} {vxlan} accept",
            f"{side} {TUNNEL} drop",
            f"{vxlan} drop",
        )


def test_nothing_is_routed_into_the_tunnel_or_out_of_it() -> None:
    for sealed in ((), (4100,)):
        assert encryption_chains(NAMES, 4789, sealed)["sealed_forward"][1:] == (
            f"iifname {TUNNEL} drop",
            f"oifname {TUNNEL} drop",
        )


def test_chain_names_do_not_depend_on_encrypted_networks() -> None:
    without, with_one = (
        encryption_chains(NAMES, 4789, ()),
        encryption_chains(NAMES, 4789, {4100}),
    )
    assert without.keys() == with_one.keys()
    assert without["sealed_input"][1:] == (f"iifname {TUNNEL} drop",)
