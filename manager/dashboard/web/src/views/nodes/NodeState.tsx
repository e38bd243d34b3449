import type { NodeRow } from "@/api/wire/api.live_state";
import { Badge } from "@/ui";

export function NodeState({ node: { State, Availability, Tasks } }: { node: NodeRow }) {
  if (State !== "ready") return <Badge tone="bad">{State}</Badge>;
  if (Availability === "active") return <Badge tone="good">ready</Badge>;
  return <Badge tone="warn">{Availability === "pause" ? "paused" : Tasks ? "draining" : "drained"}</Badge>;
}
