// A dialog that shows the command that adds a node.
import { useState } from "preact/hooks";
import { path } from "@/api/client";
import { useLive } from "@/api/live";
import { hasRole } from "@/api/session";
import { useGet } from "@/api/useGet";
import { plural } from "@/format";
import { useQuery } from "@/router";
import { Copy, Dialog, Loaded, Switch } from "@/ui";

const ROLES = ["Worker", "Manager"] as const;
type NodeRole = (typeof ROLES)[number];

export function AddNode() {
  const [open, setOpen] = useQuery("add");
  if (!hasRole("admin")) return null;
  return (
    <>
      <button class="primary" onClick={() => setOpen("1")}>
        Add a node
      </button>
      {open && (
        <Dialog title="Add a node" onClose={() => setOpen("")}>
          <Instructions first={open === "manager" ? "Manager" : "Worker"} />
        </Dialog>
      )}
    </>
  );
}

function Instructions({ first }: { first: NodeRole }) {
  const { cluster, nodes } = useLive();
  const [role, setRole] = useState(first);
  const managers = nodes.filter((node) => node.Role === "manager").length;
  return (
    <div class="column">
      <Switch label="Role" options={ROLES} chosen={role} onChoose={setRole} />
      {cluster?.HasMesh ? <AddCommand role={role} /> : <JoinCommand role={role} />}
      {role === "Manager" && (
        <p class="muted">The cluster has {plural(managers, "manager")}. Keep an odd number of managers.</p>
      )}
    </div>
  );
}

function AddCommand({ role }: { role: NodeRole }) {
  return (
    <>
      <p>Run this command on your own computer. It installs Shoal on the new host over ssh:</p>
      <Copy text={`shoal node add ${role === "Manager" ? "--manager " : ""}USER@HOST`} />
    </>
  );
}

function JoinCommand({ role }: { role: NodeRole }) {
  const { cluster } = useLive();
  const swarm = useGet<{ JoinTokens: Record<NodeRole, string> }>("/swarm");
  const manager = useGet<{ ManagerStatus: { Addr: string } }>(
    cluster ? path`/nodes/${cluster.Manager}` : null,
  );
  return (
    <>
      <p>Install Shoal on the new host, then run this command on it:</p>
      <Loaded from={swarm}>
        {({ JoinTokens }) => (
          <Loaded from={manager}>
            {({ ManagerStatus }) => (
              <Copy text={`docker swarm join --token ${JoinTokens[role]} ${ManagerStatus.Addr}`} />
            )}
          </Loaded>
        )}
      </Loaded>
      <p class="muted">Anyone with this token can join the cluster.</p>
    </>
  );
}
