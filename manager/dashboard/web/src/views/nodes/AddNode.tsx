// The command with which the next host joins.
import { useState } from "preact/hooks";
import { path } from "@/api/client";
import { useLive } from "@/api/live";
import { may } from "@/api/session";
import { useGet } from "@/api/useGet";
import { plural } from "@/format";
import { useQuery } from "@/router";
import { Copy, Dialog, Loaded } from "@/ui";

const ROLES = ["Worker", "Manager"] as const;
type HostRole = (typeof ROLES)[number];

export function AddHost() {
  const [open, setOpen] = useQuery("add");
  if (!may("admin")) return null;
  return (
    <>
      <button class="primary" onClick={() => setOpen("1")}>
        Add a host
      </button>
      {open && (
        <Dialog title="Add a host" onClose={() => setOpen("")}>
          <JoinCommand />
        </Dialog>
      )}
    </>
  );
}

function JoinCommand() {
  const { cluster, nodes } = useLive();
  const [role, setRole] = useState<HostRole>("Worker");
  const swarm = useGet<{ JoinTokens: Record<HostRole, string> }>("/swarm");
  const manager = useGet<{ ManagerStatus: { Addr: string } }>(
    cluster ? path`/nodes/${cluster.Manager}` : null,
  );
  const managers = nodes.filter((node) => node.Role === "manager").length;
  return (
    <div class="column">
      <div class="row" role="group" aria-label="Role">
        {ROLES.map((each) => (
          <button aria-pressed={each === role} onClick={() => setRole(each)}>
            {each}
          </button>
        ))}
      </div>
      <p>Install Shoal on the new host, and run this there:</p>
      <Loaded from={swarm}>
        {({ JoinTokens }) => (
          <Loaded from={manager}>
            {({ ManagerStatus }) => (
              <Copy text={`docker swarm join --token ${JoinTokens[role]} ${ManagerStatus.Addr}`} />
            )}
          </Loaded>
        )}
      </Loaded>
      <p class="muted">
        {role === "Manager" && `The cluster has ${plural(managers, "manager")}; keep their number odd. `}
        Whoever has this token can join.
      </p>
    </div>
  );
}
