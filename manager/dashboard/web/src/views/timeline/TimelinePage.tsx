import { hasRole } from "@/api/session";
import { link, useQuery, type ViewProps } from "@/router";
import { Page, Search, Tabs } from "@/ui";
import Timeline from "./Timeline";

const TABS = { "": "All", deploys: "Deploys", deaths: "Crashes", hosts: "Nodes" };
const KINDS: Record<string, string> = { deploys: "app,service,rollout", deaths: "task", hosts: "node,swarm" };

export default function TimelinePage({ parts: [tab = ""] }: ViewProps) {
  const [search] = useQuery("q");
  return (
    <Page title="Activity" actions={<Search label="Search entries" />}>
      <Tabs
        base={link("timeline")}
        tabs={hasRole("admin") ? { ...TABS, audit: "Audit log" } : TABS}
        current={tab}
      />
      <Timeline key={tab} kinds={KINDS[tab]} search={search} log={tab === "audit" ? "audit" : "timeline"} />
    </Page>
  );
}
