// A stack is the services with one stack label, whichever client made them.
import { useMemo } from "preact/hooks";
import { path } from "@/api/client";
import { useLive } from "@/api/live";
import type { ServiceRow } from "@/api/wire/live_state";
import { sum } from "@/format";
import { link, type ViewProps } from "@/router";
import { Ago, type Column, Page, Search, Table, Tabs, useSearch } from "@/ui";
import { ProblemList } from "@/views/overview/ProblemList";
import { Charts, Logs, tabsAfter, Timeline } from "@/views/services/embedded";
import { isRollingOut, Rollout } from "@/views/services/Rollout";
import { Addresses, ServiceTable } from "@/views/services/ServiceTable";
import { ServiceState, worstFirst } from "@/views/services/states";
import { TaskMap } from "@/views/services/TaskMap";
import { TaskTable } from "@/views/services/TaskTable";
import { SpecEditor } from "@/views/spec/SpecEditor";
import { StackVersions } from "@/views/spec/Versions";
import { RemovedStack, RemovedStacks } from "./RemovedStacks";

interface Stack {
  name: string;
  services: ServiceRow[];
}

const changed = ({ services }: Stack) => Math.max(...services.map(({ UpdatedAt }) => Date.parse(UpdatedAt)));

const COLUMNS: Column<Stack>[] = [
  { title: "Stack", sort: ({ name }) => name, cell: ({ name }) => <a href={link("stacks", name)}>{name}</a> },
  { title: "State", cell: (stack) => <StackState {...stack} /> },
  {
    title: "Services",
    minor: true,
    sort: ({ services }) => services.length,
    cell: ({ services }) => services.length,
  },
  {
    title: "Tasks",
    cell: ({ services }) =>
      `${sum(services, (each) => each.Running)}/${sum(services, (each) => each.Desired)}`,
  },
  {
    title: "Addresses",
    minor: true,
    cell: ({ services }) => (
      <Addresses addresses={services.flatMap(({ Urls, Ports }) => [...Urls, ...Ports]).slice(0, 2)} />
    ),
  },
  {
    title: "Changed",
    minor: true,
    right: true,
    sort: changed,
    cell: (stack) => (
      <span class="muted">
        <Ago time={changed(stack)} />
      </span>
    ),
  },
];

export default function Stacks({ parts: [name, tab = ""] }: ViewProps) {
  const { services } = useLive();
  const byName = useMemo(
    () =>
      Map.groupBy(
        services.filter(({ App }) => App),
        ({ App }) => App,
      ),
    [services],
  );
  if (name) return <StackPage name={name} services={byName.get(name) ?? []} tab={tab} />;
  return <StackList stacks={[...byName].map(([name, services]) => ({ name, services }))} />;
}

function StackList({ stacks }: { stacks: Stack[] }) {
  const empty = stacks.length ? (
    "No stack fits the search."
  ) : (
    <>
      No stacks yet. <code>shoal deploy</code> and <code>docker stack deploy</code> make them.
    </>
  );
  return (
    <Page title="Stacks" actions={<Search label="Search stacks" />}>
      <Table
        label="Stacks"
        rows={useSearch(stacks, ({ name }) => name)}
        columns={COLUMNS}
        rowKey={({ name }) => name}
        empty={empty}
      />
      <RemovedStacks />
    </Page>
  );
}

function StackState({ services }: Stack) {
  const [worst] = worstFirst(services);
  return worst ? <ServiceState service={worst} /> : null;
}

function StackPage({ tab, ...stack }: Stack & { tab: string }) {
  const { name, services } = stack;
  const parents: [string, string][] = [["Stacks", link("stacks")]];
  if (!services.length)
    return (
      <Page title={name} parents={parents}>
        <RemovedStack name={name} />
      </Page>
    );
  const home = link("stacks", name);

  return (
    <Page title={name} parents={parents} status={<StackState {...stack} />}>
      <Tabs base={home} tabs={tabsAfter("Services")} current={tab} />

      {tab === "" && <Standing {...stack} />}
      {tab === "logs" && <Logs app={name} />}
      {tab === "charts" && <Charts app={name} />}
      {tab === "spec" && <SpecEditor route={path`/shoal/v1/apps/${name}`} home={home} />}
      {tab === "timeline" && <Timeline app={name} />}
      {tab === "versions" && <StackVersions stack={name} />}
    </Page>
  );
}

function Standing({ services }: Stack) {
  const { tasks, problems } = useLive();
  const rolling = services.filter(isRollingOut);
  const own = useMemo(() => {
    const ids = new Set(services.map(({ ID }) => ID));
    return tasks.filter(({ ServiceID }) => ids.has(ServiceID));
  }, [tasks, services]);
  return (
    <>
      <ProblemList
        problems={problems.filter(({ Services }) => services.some(({ Name }) => Services.includes(Name)))}
      />
      {rolling.map((service) => (
        <Rollout
          key={service.ID}
          service={service}
          title={`Rollout of ${service.Name}`}
          keys={rolling.length === 1}
        />
      ))}
      <ServiceTable services={services} />
      <TaskMap tasks={own} />
      <TaskTable tasks={own} />
    </>
  );
}
