// The containers of all nodes: those of running tasks, and those that belong to no service.
import { useMemo } from "preact/hooks";
import { useLive } from "@/api/live";
import { usePolled } from "@/api/useGet";
import type { ContainerList, StandaloneContainer } from "@/api/wire/api.hosts";
import { compareNames, imageName } from "@/format";
import { link } from "@/router";
import { taskName } from "@/views/services/states";
import { Ago, Badge, type Column, Loaded, Notice, Page, Search, Table, type Tone, useSearch } from "@/ui";

const REFRESH_MS = 10_000;
const TONES: Record<string, Tone> = { running: "good", restarting: "warn", paused: "warn", dead: "bad" };

/** `Task` is the ID of the container's task, if it has one. */
type Row = StandaloneContainer & { Task?: string };

const COLUMNS: Column<Row>[] = [
  {
    title: "Container",
    sort: ({ Name }) => Name,
    cell: ({ Name, Project, Task }) => (
      <>
        {Task ? <a href={link("tasks", Task)}>{Name}</a> : Name} {Project && <Badge>{Project}</Badge>}
      </>
    ),
  },
  {
    title: "Node",
    sort: ({ NodeName }) => NodeName,
    cell: ({ Node, NodeName }) => <a href={link("hosts", Node)}>{NodeName}</a>,
  },
  {
    title: "State",
    sort: ({ State }) => State,
    cell: ({ State }) => <Badge tone={TONES[State]}>{State}</Badge>,
  },
  { title: "Status", minor: true, cell: ({ Status }) => <span class="muted">{Status}</span> },
  {
    title: "Image",
    minor: true,
    sort: ({ Image }) => Image,
    cell: ({ Image }) => <code title={Image}>{imageName(Image)}</code>,
  },
  { title: "Ports", minor: true, cell: ({ Ports }) => <code>{Ports.join(", ")}</code> },
  {
    title: "Created",
    minor: true,
    right: true,
    sort: ({ CreatedAt }) => Date.parse(CreatedAt),
    cell: ({ CreatedAt }) => (
      <span class="muted">
        <Ago time={CreatedAt} />
      </span>
    ),
  },
];

/** Returns the containers of the tasks that have not ended, from the live state. */
function useTaskContainers(): Row[] {
  const { tasks, services, nodes } = useLive();
  return useMemo(() => {
    const serviceOf = new Map(services.map((service) => [service.ID, service]));
    const nodeOf = new Map(nodes.map((node) => [node.ID, node]));
    const live = tasks.filter(
      ({ ContainerID, State }) => ContainerID && ["starting", "running"].includes(State),
    );
    const rows = live.map((task): Row => {
      const [service, node] = [serviceOf.get(task.ServiceID), nodeOf.get(task.NodeID)];
      return {
        ID: task.ContainerID,
        Task: task.ID,
        Name: taskName(task, service, node?.Name),
        Node: task.NodeID,
        NodeName: node?.Name ?? task.NodeID,
        Image: task.Old ? "" : (service?.Image ?? ""),
        State: node?.State === "ready" ? task.State : "unknown",
        Status: task.Old ? "Task of an earlier version" : "Task of a service",
        CreatedAt: task.Since,
        Ports: [],
        Project: service?.App ?? "",
      };
    });
    return rows.sort((one, other) => compareNames(one.Name, other.Name));
  }, [tasks, services, nodes]);
}

export default function Containers() {
  // Nodes do not report that such a container stops.
  const list = usePolled<ContainerList>(
    "/shoal/v1/containers",
    useLive().revisions?.Inventory,
    REFRESH_MS,
    () => true,
  );
  const all: Row[] = [...(list.data?.Containers ?? []), ...useTaskContainers()];
  const found = useSearch(all, (row) =>
    [row.Name, row.NodeName, row.Image, row.State, row.Project].join(" "),
  );
  const subtitle = (
    <>
      The running tasks of services, and the containers of <code>docker run</code> and{" "}
      <code>docker compose</code>, which stay on their node and have no backups.
    </>
  );
  return (
    <Page title="Containers" subtitle={subtitle} actions={<Search label="Search containers" />}>
      {list.data?.Notices.map((notice) => (
        <Notice tone="warn">{notice}</Notice>
      ))}
      <Loaded from={list}>
        {() => (
          <Table
            label="Containers"
            rows={found}
            columns={COLUMNS}
            rowKey={({ ID }) => ID}
            empty={all.length ? "No matching containers." : "No containers."}
          />
        )}
      </Loaded>
    </Page>
  );
}
