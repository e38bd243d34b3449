import { Page } from "@/ui";
import Logs from "./Logs";

export default function LogsPage() {
  return (
    <Page title="Logs" subtitle="Logs from all replicas and nodes, including stopped tasks.">
      <Logs />
    </Page>
  );
}
