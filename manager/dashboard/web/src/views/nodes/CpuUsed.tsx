import type { NodeRow } from "@/api/wire/api.live_state";
import { Meter } from "@/ui";

/** The CPU usage of all processes on the host, as a percentage of all cores. */
export function CpuUsed({ node: { UsedCpuPercent: used } }: { node: NodeRow }) {
  return <Meter label="CPU used" value={used ?? 0} max={100} text={used === null ? "unknown" : undefined} />;
}
