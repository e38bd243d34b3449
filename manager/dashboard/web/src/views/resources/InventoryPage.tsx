// Lists the resources of one type on all nodes, with the services and containers that use them.
import type { ComponentChildren } from "preact";
import { useEffect } from "preact/hooks";
import { path, remove } from "@/api/client";
import { useLive } from "@/api/live";
import { useGet } from "@/api/useGet";
import type { Inventory, InventoryItem } from "@/api/wire/api.hosts";
import { compareNames, dataSize } from "@/format";
import { link, nodeLink, useQuery } from "@/router";
import { ActionButton, Ago, type Column, Loaded, Notice, Page, Search, Table, useSearch } from "@/ui";

export type Row = InventoryItem & { nodeNames: string[] };

interface InventoryProps {
  title: string;
  columns: Column<Row>[];
  /** The warning shown before a removal. */
  loss: string;
  name?: (row: Row) => ComponentChildren;
  actions?: (reload: () => void) => ComponentChildren;
  /** Buttons for a row, before the one that removes it. */
  rowActions?: (row: Row) => ComponentChildren;
  /** Shown above the list. */
  children?: ComponentChildren;
}

const FIRST_NAMES = 5;
const RETRY_MS = 10_000;
const userCount = (row: Row) => row.Services.length + row.Containers.length;
const isUnused = (row: Row) => !userCount(row) && !row.BuiltIn;
const shortened = (name: string) => name.replace(/\b([0-9a-f]{12})[0-9a-f]{52}$/, "$1");

function Names({ all, url }: { all: string[]; url: (name: string) => string | undefined }) {
  return (
    <span title={all.join(", ")}>
      {all.slice(0, FIRST_NAMES).map((name, index) => (
        <>
          {index > 0 && ", "}
          {url(name) ? <a href={url(name)}>{name}</a> : name}
        </>
      ))}
      {all.length > FIRST_NAMES && ` and ${all.length - FIRST_NAMES} more`}
    </span>
  );
}

export const NODES: Column<Row> = {
  title: "Nodes",
  sort: (row) => row.nodeNames.join(),
  cell: ({ nodeNames }) =>
    nodeNames.length ? <Names all={nodeNames} url={(name) => nodeLink(name)} /> : "cluster",
};
export const DRIVER: Column<Row> = { title: "Driver", minor: true, cell: (row) => row.Detail };
export const SIZE: Column<Row> = {
  title: "Size",
  minor: true,
  right: true,
  sort: (row) => row.Size ?? 0,
  cell: (row) => row.Size !== null && dataSize(row.Size),
};
const CREATED: Column<Row> = {
  title: "Created",
  minor: true,
  sort: (row) => row.CreatedAt ?? "",
  cell: (row) => <Ago time={row.CreatedAt} />,
};
const USERS: Column<Row> = {
  title: "Used by",
  sort: userCount,
  cell: (row) =>
    userCount(row) ? (
      <Names
        all={[...row.Services, ...row.Containers]}
        url={(name) => (row.Services.includes(name) ? link("services", name) : undefined)}
      />
    ) : (
      <span class="muted">{row.BuiltIn ? "built in" : "unused"}</span>
    ),
};

async function removeEverywhere(kind: string, { ID, Name, Nodes }: Row): Promise<void> {
  if (!Nodes.length) await remove(path`/${kind}/${ID}`);
  for (const node of Nodes)
    await remove(path`/shoal/v1/nodes/${node}/${kind}/${kind === "images" ? ID : Name}`);
}

export function InventoryPage(props: InventoryProps) {
  const { title, columns, loss, name, actions, rowActions, children } = props;
  const kind = title.toLowerCase();
  const { nodes, revisions } = useLive();
  const isNodeLocal = !["secrets", "configs"].includes(kind);
  const inventory = useGet<Inventory>(
    `/shoal/v1/inventory/${kind}`,
    [
      revisions?.Objects,
      isNodeLocal ? revisions?.Inventory : revisions?.Timeline,
      ...nodes.map(({ State }) => State),
    ].join(),
  );
  useEffect(() => {
    // Retry on a timer: a node that was only slow sends no change when it responds again.
    const down = nodes.filter(({ State }) => State !== "ready").length;
    if ((inventory.data?.Notices.length ?? 0) <= down) return;
    const timer = setTimeout(inventory.reload, RETRY_MS);
    return () => clearTimeout(timer);
  }, [inventory.data]);
  const [unused, setUnused] = useQuery("unused");
  const names = new Map(nodes.map(({ ID, Name }) => [ID, Name]));
  const rows = (inventory.data?.Items ?? []).map((item) => ({
    ...item,
    nodeNames: item.Nodes.map((id) => names.get(id) ?? id).sort(compareNames),
  }));
  const found = useSearch(unused ? rows.filter(isUnused) : rows, (row) =>
    [row.Name, row.Detail, row.Tags, row.nodeNames, row.Services, row.Containers].join(" "),
  );
  const removal = (row: Row) =>
    isUnused(row) &&
    !row.Replication && (
      <ActionButton
        label="Remove"
        title={`Remove ${shortened(row.Name)}`}
        needs={kind === "configs" ? "deployer" : "admin"}
        kind="danger"
        confirm={
          <p>
            This removes it from {row.nodeNames.join(", ") || "the cluster"}. {loss}
          </p>
        }
        run={() => removeEverywhere(kind, row).finally(inventory.reload)}
        done={`Removed ${shortened(row.Name)}`}
      />
    );
  const all: Column<Row>[] = [
    {
      title: "Name",

      sort: (row) => row.Name,
      cell: name ?? ((row) => row.Tags.join(", ") || shortened(row.Name)),
    },
    { ...USERS, minor: Boolean(rowActions) }, // a phone has no room for it beside more buttons
    ...columns,
    CREATED,
    {
      title: "",
      right: true,
      cell: (row) => (
        <>
          {rowActions?.(row)} {removal(row)}
        </>
      ),
    },
  ];
  const buttons = (
    <>
      <Search label={`Search ${kind}`} />
      <button aria-pressed={Boolean(unused)} onClick={() => setUnused(unused ? "" : "1")}>
        Unused
      </button>
      <button onClick={inventory.reload}>Refresh</button>
      {actions?.(inventory.reload)}
    </>
  );
  return (
    <Page title={title} actions={buttons}>
      {inventory.data?.Notices.map((notice) => (
        <Notice tone="warn">{notice}</Notice>
      ))}
      {children}
      <Loaded from={inventory}>
        {() => (
          <Table
            label={title}
            rows={found}
            columns={all}
            rowKey={(row) => row.ID}
            empty={rows.length ? `No matching ${kind}.` : `There are no ${kind}.`}
          />
        )}
      </Loaded>
    </Page>
  );
}
