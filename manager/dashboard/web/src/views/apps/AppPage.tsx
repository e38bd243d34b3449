// An app's page, with its tabs.
import { useMemo } from "preact/hooks";
import { path } from "@/api/client";
import { useLive } from "@/api/live";
import { hasRole } from "@/api/session";
import type { ServiceRow } from "@/api/wire/api.live_state";
import { link } from "@/router";
import { lazy, Page, Tabs } from "@/ui";
import { ProblemList } from "@/views/overview/ProblemList";
import { AppRollout } from "@/views/releases/AppRollout";
import { Canaries } from "@/views/releases/Canaries";
import { Autoscaling } from "@/views/services/Autoscaling";
import { Charts, Logs, tabsAfter, Timeline } from "@/views/services/embedded";
import { isRollingOut, Rollout } from "@/views/services/Rollout";
import { Scale } from "@/views/services/Scale";
import { ServiceTable } from "@/views/services/ServiceTable";
import { TaskMap } from "@/views/services/TaskMap";
import { TaskTable } from "@/views/services/TaskTable";
import { SpecEditor } from "@/views/spec/SpecEditor";
import { AppVersions } from "@/views/spec/Versions";
import { AppActions } from "./AppActions";
import { RemovedApp } from "./RemovedApps";
import { type App, AppState } from "./summary";

const Environment = lazy(() => import("@/views/settings/Environment"));
const Domains = lazy(() => import("@/views/domains/AppDomains"));
const Backups = lazy(() => import("@/views/backups/AppBackups"));

export function AppPage({ tab, ...app }: App & { tab: string }) {
  const { name, services } = app;
  if (!services.length) return <RemovedApp name={name} />;
  const home = link("stacks", name);
  const own = {
    environment: "Environment",
    domains: "Domains",
    ...(hasRole("deployer") && { backups: "Backups" }),
  };
  return (
    <Page
      title={name}
      parents={[["Apps", link("stacks")]]}
      status={<AppState {...app} />}
      actions={<AppActions {...app} />}
    >
      <Tabs base={home} tabs={tabsAfter("Services", own)} current={tab} />

      {tab === "" && <Summary {...app} />}
      {tab === "logs" && <Logs app={name} />}
      {tab === "charts" && <Charts app={name} />}
      {tab === "environment" && <Environment {...app} />}
      {tab === "domains" && <Domains {...app} />}
      {tab === "backups" && <Backups name={name} />}
      {tab === "spec" && <SpecEditor route={path`/shoal/v1/apps/${name}`} home={home} />}
      {tab === "timeline" && <Timeline app={name} />}
      {tab === "versions" && <AppVersions app={name} />}
    </Page>
  );
}

function Summary({ name, services }: App) {
  const { tasks, problems } = useLive();
  const rolling = services.filter(isRollingOut);
  const own = useMemo(() => {
    const ids = new Set(services.map(({ ID }) => ID));
    return tasks.filter(({ ServiceID }) => ids.has(ServiceID));
  }, [tasks, services]);
  const scale = (service: ServiceRow) => service.Mode === "replicated" && <Scale service={service} />;
  return (
    <>
      <ProblemList
        problems={problems.filter(({ Services }) => services.some(({ Name }) => Services.includes(Name)))}
      />
      <AppRollout app={name} />
      <Canaries app={name} services={services} />
      {rolling.map((service) => (
        <Rollout
          key={service.ID}
          service={service}
          title={`Rollout of ${service.Name}`}
          keys={rolling.length === 1}
        />
      ))}
      <ServiceTable services={services} action={hasRole("deployer") ? scale : undefined} />
      {services.map((service) => (
        <Autoscaling
          key={service.ID}
          service={service}
          title={`Autoscaling of ${service.Name}`}
          changes={1}
        />
      ))}
      <TaskMap tasks={own} />
      <TaskTable tasks={own} />
    </>
  );
}
