import { Page } from "@/ui";
import Charts from "./Charts";

export default function ChartsPage() {
  return (
    <Page title="Charts" subtitle="What services and hosts have used, minute by minute.">
      <Charts />
    </Page>
  );
}
