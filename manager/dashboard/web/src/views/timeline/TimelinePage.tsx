import { may } from "@/api/session";
import { link, useQuery, type ViewProps } from "@/router";
import { Page, Search, Tabs } from "@/ui";
import Timeline from "./Timeline";

const TABS = { "": "All", deploys: "Deploys", deaths: "Deaths", hosts: "Hosts" };
const KINDS: Record<string, string> = { deploys: "app,service,rollout", deaths: "task", hosts: "node,swarm" };

export default function TimelinePage({ parts: [tab = ""] }: ViewProps) {
  const [search] = useQuery("q");
  return (
    <Page title="Time line" actions={<Search label="Search entries" />}>
      <Tabs
        base={link("timeline")}
        tabs={may("admin") ? { ...TABS, audit: "Audit log" } : TABS}
        current={tab}
      />
      <Timeline key={tab} kinds={KINDS[tab]} search={search} log={tab === "audit" ? "audit" : "timeline"} />
    </Page>
  );
}
