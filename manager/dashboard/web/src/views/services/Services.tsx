import { useLive } from "@/api/live";
import { Page, Search, useSearch } from "@/ui";
import { ServiceTable } from "./ServiceTable";

export default function Services() {
  const found = useSearch(useLive().services, (each) => `${each.Name} ${each.State}`);
  return (
    <Page title="Services" actions={<Search label="Search services" />}>
      <ServiceTable services={found} />
    </Page>
  );
}
