import type { NodeRow } from "@/api/wire/live_state";
import { Meter } from "@/ui";

/** Of all cores, by all processes of the host. */
export function CpuUsed({ node: { UsedCpuPercent: used } }: { node: NodeRow }) {
  return <Meter label="CPU used" value={used ?? 0} max={100} text={used === null ? "unknown" : undefined} />;
}
