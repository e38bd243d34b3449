// The list and pages of apps. An app is all services with the same namespace label, from any client.
import { useMemo } from "preact/hooks";
import { path } from "@/api/client";
import { useLive } from "@/api/live";
import type { ServiceRow } from "@/api/wire/api.live_state";
import { sum } from "@/format";
import { link, type ViewProps } from "@/router";
import { Ago, type Column, Page, Search, Table, Tabs, useSearch } from "@/ui";
import { ProblemList } from "@/views/overview/ProblemList";
import { Charts, Logs, tabsAfter, Timeline } from "@/views/services/embedded";
import { isRollingOut, Rollout } from "@/views/services/Rollout";
import { Endpoints, ServiceTable } from "@/views/services/ServiceTable";
import { ServiceState, worstFirst } from "@/views/services/states";
import { TaskMap } from "@/views/services/TaskMap";
import { TaskTable } from "@/views/services/TaskTable";
import { SpecEditor } from "@/views/spec/SpecEditor";
import { AppVersions } from "@/views/spec/Versions";
import { RemovedApp, RemovedApps } from "./RemovedApps";

interface App {
  name: string;
  services: ServiceRow[];
}

const changed = ({ services }: App) => Math.max(...services.map(({ UpdatedAt }) => Date.parse(UpdatedAt)));

const COLUMNS: Column<App>[] = [
  { title: "App", sort: ({ name }) => name, cell: ({ name }) => <a href={link("stacks", name)}>{name}</a> },
  { title: "State", cell: (app) => <AppState {...app} /> },
  {
    title: "Services",
    minor: true,
    sort: ({ services }) => services.length,
    cell: ({ services }) => services.length,
  },
  {
    title: "Tasks",
    cell: ({ services }) =>
      `${sum(services, (service) => service.Running)}/${sum(services, (service) => service.Desired)}`,
  },
  {
    title: "Endpoints",
    minor: true,
    cell: ({ services }) => (
      <Endpoints endpoints={services.flatMap(({ Urls, Ports }) => [...Urls, ...Ports]).slice(0, 2)} />
    ),
  },
  {
    title: "Updated",
    minor: true,
    right: true,
    sort: changed,
    cell: (app) => (
      <span class="muted">
        <Ago time={changed(app)} />
      </span>
    ),
  },
];

export default function Apps({ parts: [name, tab = ""] }: ViewProps) {
  const { services } = useLive();
  const byName = useMemo(
    () =>
      Map.groupBy(
        services.filter(({ App }) => App),
        ({ App }) => App,
      ),
    [services],
  );
  if (name) return <AppPage name={name} services={byName.get(name) ?? []} tab={tab} />;
  return <AppList apps={[...byName].map(([name, services]) => ({ name, services }))} />;
}

function AppList({ apps }: { apps: App[] }) {
  const empty = apps.length ? (
    "No matching apps."
  ) : (
    <>
      No apps yet. Create one with <code>shoal deploy</code> or <code>docker stack deploy</code>.
    </>
  );
  return (
    <Page title="Apps" actions={<Search label="Search apps" />}>
      <Table
        label="Apps"
        rows={useSearch(apps, ({ name }) => name)}
        columns={COLUMNS}
        rowKey={({ name }) => name}
        empty={empty}
      />
      <RemovedApps />
    </Page>
  );
}

function AppState({ services }: App) {
  const [worst] = worstFirst(services);
  return worst ? <ServiceState service={worst} /> : null;
}

function AppPage({ tab, ...app }: App & { tab: string }) {
  const { name, services } = app;
  const parents: [string, string][] = [["Apps", link("stacks")]];
  if (!services.length)
    return (
      <Page title={name} parents={parents}>
        <RemovedApp name={name} />
      </Page>
    );
  const home = link("stacks", name);

  return (
    <Page title={name} parents={parents} status={<AppState {...app} />}>
      <Tabs base={home} tabs={tabsAfter("Services")} current={tab} />

      {tab === "" && <Summary {...app} />}
      {tab === "logs" && <Logs app={name} />}
      {tab === "charts" && <Charts app={name} />}
      {tab === "spec" && <SpecEditor route={path`/shoal/v1/apps/${name}`} home={home} />}
      {tab === "timeline" && <Timeline app={name} />}
      {tab === "versions" && <AppVersions app={name} />}
    </Page>
  );
}

function Summary({ services }: App) {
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
