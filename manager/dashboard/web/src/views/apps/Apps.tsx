// The list of apps.
import { link, useQuery, type ViewProps } from "@/router";
import { Ago, type Column, Page, Search, Table, useSearch } from "@/ui";
import { Endpoints } from "@/views/services/ServiceTable";
import { AppPage } from "./AppPage";
import { RemovedApp, RemovedApps } from "./RemovedApps";
import {
  type App,
  AppState,
  changedAt,
  endpointsOf,
  NewAppLink,
  NoApps,
  ReviewCount,
  tasksOf,
  useApps,
  useMainApps,
} from "./summary";

const COLUMNS: Column<App>[] = [
  {
    title: "App",
    sort: ({ name }) => name,
    cell: ({ name }) => (
      <>
        <a href={link("stacks", name)}>{name}</a> <ReviewCount name={name} />
      </>
    ),
  },
  { title: "State", cell: (app) => <AppState {...app} /> },
  {
    title: "Services",
    minor: true,
    sort: ({ services }) => services.length,
    cell: ({ services }) => services.length,
  },
  { title: "Tasks", cell: tasksOf },
  { title: "Endpoints", minor: true, cell: (app) => <Endpoints endpoints={endpointsOf(app).slice(0, 2)} /> },
  {
    title: "Updated",
    minor: true,
    right: true,
    sort: changedAt,
    cell: (app) => (
      <span class="muted">
        <Ago time={changedAt(app)} />
      </span>
    ),
  },
];

export default function Apps({ parts: [name, tab = ""] }: ViewProps) {
  const apps = useApps();
  if (!name) return <AppList apps={apps} />;
  const app = apps.find((app) => app.name === name);
  return app ? <AppPage {...app} tab={tab} /> : <RemovedApp name={name} />;
}

/** Review apps are listed on their app's page, and here only in the results of a search. */
function AppList({ apps }: { apps: App[] }) {
  const main = useMainApps();
  const [search] = useQuery("q");
  const found = useSearch(apps, ({ name }) => name);
  const actions = (
    <>
      <Search label="Search apps" />
      <NewAppLink />
    </>
  );
  return (
    <Page title="Apps" actions={actions}>
      <Table
        label="Apps"
        rows={search ? found : main}
        columns={COLUMNS}
        rowKey={({ name }) => name}
        empty={apps.length ? "No matching apps." : <NoApps />}
      />
      <RemovedApps />
    </Page>
  );
}
