import type { NodeRow } from "@/api/wire/api.live_state";

/** The IP addresses at which visitors reach a node. One behind NAT has none. */
export function PublicAddresses({ node: { PublicAddresses: addresses } }: { node: NodeRow }) {
  return addresses.length ? (
    <span class="mono">{addresses.join(", ")}</span>
  ) : (
    <span class="muted">none</span>
  );
}
