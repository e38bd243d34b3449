import { Page } from "@/ui";
import Logs from "./Logs";

export default function LogsPage() {
  return (
    <Page title="Logs" subtitle="Of all replicas and hosts, also of tasks that have ended.">
      <Logs />
    </Page>
  );
}
