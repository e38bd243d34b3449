import { useLive } from "@/api/live";
import { imageName } from "@/format";
import { link, type ViewProps } from "@/router";
import { Page, Search, useSearch } from "@/ui";
import { ServicePage } from "./ServicePage";
import { ServiceTable } from "./ServiceTable";

export default function Services({ parts: [name, tab = ""] }: ViewProps) {
  return name ? <ServicePage name={name} tab={tab} /> : <ServiceList />;
}

function ServiceList() {
  const { services } = useLive();
  const found = useSearch(services, (service) =>
    [service.Name, service.State, imageName(service.Image), ...service.Urls, ...service.Ports].join(" "),
  );
  const actions = (
    <>
      <a class="button" href={link("tasks")}>
        All tasks
      </a>
      <Search label="Search services" />
    </>
  );
  return (
    <Page title="Services" actions={actions}>
      <ServiceTable services={found} empty={services.length ? "No matching services." : "No services yet."} />
    </Page>
  );
}
