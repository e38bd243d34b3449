import { useLive } from "@/api/live";
import type { ServiceRow } from "@/api/wire/live_state";
import { Notice } from "@/ui";

const INGRESS = "shoal-ingress";
const MOST_NAMED = 12;

/** Names the URLs that go down with a service. The ingress serves those of all services. */
export function LostDomains({ service }: { service: ServiceRow }) {
  const { services } = useLive();
  const isIngress = service.Name === INGRESS;
  const kept = new Set(isIngress ? [] : services.flatMap(({ ID, Urls }) => (ID === service.ID ? [] : Urls)));
  const served = new Set((isIngress ? services : [service]).flatMap(({ Urls }) => Urls));
  const lost = [...served].filter((url) => !kept.has(url)).sort();
  if (!lost.length) return null;
  return (
    <Notice tone="bad">
      {isIngress && "This turns the ingress off. "}Visitors can no longer reach{" "}
      {lost.slice(0, MOST_NAMED).join(", ")}
      {lost.length > MOST_NAMED && ` and ${lost.length - MOST_NAMED} more`}.
    </Notice>
  );
}
