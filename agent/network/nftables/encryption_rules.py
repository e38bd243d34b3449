"""Rules that keep traffic of encrypted networks inside the WireGuard tunnel. Pure.

VXLAN packets of encrypted networks may only use the tunnel's devices, and these devices carry
nothing else. So a container can neither send to a peer's inner address nor forge unencrypted
VXLAN packets. The rules come before all others (priority -300), so no other table can accept
such packets first. They are part of the table in `host_table`.
"""

from collections.abc import Collection, Mapping

from agent.network.link_plan import KernelNames
from agent.network.tunnel_plan import SLOTS


def encryption_chains(
    names: KernelNames, udp_port: int, vnis: Collection[int]
) -> Mapping[str, tuple[str, ...]]:
    """Return the base chains with their rules; they exist even without encryption.

    `vnis` are the VNIs of the encrypted networks on this host.
    """
    devices = ", ".join(f'"{names.tunnel(slot)}"' for slot in range(SLOTS))
    tunnel = f"{{ {devices} }}"
    return {
        "sealed_input": (
            "type filter hook input priority -300;",
            *_only_encrypted(f"iifname {tunnel}", udp_port, vnis),
        ),
        "sealed_output": (
            "type filter hook output priority -300;",
            *_only_encrypted(f"oifname {tunnel}", udp_port, vnis),
        ),
        "sealed_forward": (
            "type filter hook forward priority -300;",
            f"iifname {tunnel} drop",
            f"oifname {tunnel} drop",
        ),
    }


def _only_encrypted(by_tunnel: str, udp_port: int, vnis: Collection[int]) -> tuple[str, ...]:
    if not vnis:
        return (f"{by_tunnel} drop",)
    # the VNI is in bits 96 to 119, counted from the UDP header
    vxlan = f"udp dport {udp_port} @th,96,24 {{ {', '.join(map(str, sorted(vnis)))} }}"
    return f"{by_tunnel} {vxlan} accept", f"{by_tunnel} drop", f"{vxlan} drop"
