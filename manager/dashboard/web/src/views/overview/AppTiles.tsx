import { plural } from "@/format";
import { link } from "@/router";
import { Ago, Empty } from "@/ui";
import {
  type App,
  AppState,
  changedAt,
  endpointsOf,
  NewAppLink,
  NoApps,
  tasksOf,
  useMainApps,
  worstService,
} from "@/views/apps/summary";
import { Endpoints } from "@/views/services/ServiceTable";
import { urgency } from "@/views/services/states";

const FIRST_APPS = 12;

function appUrgency(app: App): number {
  const worst = worstService(app);
  return worst ? urgency(worst) : 0;
}

/** The apps, those in the worst state first. */
export function AppTiles() {
  const apps = useMainApps().toSorted((a, b) => appUrgency(a) - appUrgency(b));
  return (
    <section class="section" aria-label="Apps">
      <header class="row spread">
        <h2>Apps</h2>
        <div class="row">
          {apps.length > FIRST_APPS && <a href={link("stacks")}>All {apps.length} apps</a>}
          <NewAppLink />
        </div>
      </header>
      {!apps.length && (
        <Empty>
          <NoApps />
        </Empty>
      )}
      <div class="app-tiles">
        {apps.slice(0, FIRST_APPS).map((app) => (
          <Tile key={app.name} {...app} />
        ))}
      </div>
    </section>
  );
}

function Tile(app: App) {
  const endpoints = endpointsOf(app);
  return (
    <div class="card">
      <div class="row spread">
        <a href={link("stacks", app.name)} title={app.name}>
          {app.name}
        </a>
        <AppState {...app} />
      </div>
      {endpoints.length ? (
        <Endpoints endpoints={endpoints.slice(0, 1)} />
      ) : (
        <span class="muted">No domain or port</span>
      )}
      <small class="row spread muted">
        <span>
          {plural(app.services.length, "service")} · {tasksOf(app)} tasks
        </span>
        <Ago time={changedAt(app)} />
      </small>
    </div>
  );
}
