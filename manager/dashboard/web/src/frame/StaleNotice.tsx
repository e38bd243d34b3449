import { useLive } from "@/api/live";
import { place } from "@/router";
import { useStore } from "@/store";
import { Notice } from "@/ui";

const clockTime = (time: string | number) => new Date(time).toLocaleString();

/** Says on every view that what it shows may be out of date, and why. */
export function StaleNotice() {
  const { cluster, broken, nodes } = useLive();
  useStore(place);
  if (broken) {
    const others = nodes.filter((node) => node.Role === "manager" && node.ID !== cluster?.Manager);
    return (
      <Notice tone="bad">
        <strong>Not connected.</strong> {broken.reason.replace(/\.?$/, ".")}{" "}
        {cluster && `This is the last known state, of ${clockTime(broken.since)}.`} The page keeps trying.
        {others.length > 0 && (
          <div class="row">
            Other managers:{" "}
            {others.map((node) => (
              <a href={addressOn(node.Address)}>{node.Name}</a>
            ))}
          </div>
        )}
      </Notice>
    );
  }
  if (!cluster || cluster.Quorum) return null;
  return (
    <Notice tone="warn">
      <strong>No quorum.</strong> This is the last known state
      {cluster.KnownAt && `, of ${clockTime(cluster.KnownAt)}`}. Containers keep running, but nothing can be
      changed.
    </Notice>
  );
}

const DASHBOARD_PORT = 2385;

function addressOn(host: string): string {
  return `https://${host.includes(":") ? `[${host}]` : host}:${DASHBOARD_PORT}/${location.hash}`;
}
