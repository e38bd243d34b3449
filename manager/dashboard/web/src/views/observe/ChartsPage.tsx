import { Page } from "@/ui";
import Charts from "./Charts";

export default function ChartsPage() {
  return (
    <Page title="Charts" subtitle="Resource usage of services and nodes, for up to 60 days.">
      <Charts />
    </Page>
  );
}
