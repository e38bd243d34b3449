import type { NodeRow } from "@/api/wire/api.live_state";
import { Badge } from "@/ui";

/** Whether the node leaves or has left in an orderly way, so that it does not count as lost. */
export const isAway = ({ Reboot }: NodeRow) => ["rebooting", "shutting down"].includes(Reboot);

export function NodeState({ node }: { node: NodeRow }) {
  const { State, Availability, Tasks, Reboot } = node;
  if (isAway(node)) return <Badge tone="busy">{Reboot}</Badge>;
  if (State !== "ready") return <Badge tone="bad">{State}</Badge>;
  if (Availability === "active") return <Badge tone="good">ready</Badge>;
  return <Badge tone="warn">{Availability === "pause" ? "paused" : Tasks ? "draining" : "drained"}</Badge>;
}

/** Says that a reboot is needed or queued. `NodeState` shows one that has begun. */
export function ComingReboot({ node }: { node: NodeRow }) {
  if (!node.Reboot || isAway(node)) return null;
  return <small class="muted">{node.Reboot}</small>;
}
