// The containers that belong to no service, on all nodes.
import { useLive } from "@/api/live";
import { usePolled } from "@/api/useGet";
import type { ContainerList, StandaloneContainer } from "@/api/wire/api.hosts";
import { imageName } from "@/format";
import { link } from "@/router";
import { Ago, Badge, type Column, Loaded, Notice, Page, Search, Table, type Tone, useSearch } from "@/ui";

const REFRESH_MS = 10_000;
const TONES: Record<string, Tone> = { running: "good", restarting: "warn", paused: "warn", dead: "bad" };

const COLUMNS: Column<StandaloneContainer>[] = [
  {
    title: "Container",
    sort: ({ Name }) => Name,
    cell: ({ Name, Project }) => (
      <>
        {Name} {Project && <Badge>{Project}</Badge>}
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

export default function Containers() {
  // Nodes do not report that such a container stops.
  const list = usePolled<ContainerList>(
    "/shoal/v1/containers",
    useLive().revisions?.Inventory,
    REFRESH_MS,
    () => true,
  );
  const all = list.data?.Containers ?? [];
  const found = useSearch(all, (row) =>
    [row.Name, row.NodeName, row.Image, row.State, row.Project].join(" "),
  );
  const subtitle = (
    <>
      Started with <code>docker run</code> or <code>docker compose</code>. They stay on their node, and have
      no backups.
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
            empty={
              all.length ? (
                "No matching containers."
              ) : (
                <>
                  No containers besides the <a href={link("tasks")}>tasks of services</a>.
                </>
              )
            }
          />
        )}
      </Loaded>
    </Page>
  );
}
