import { useLive } from "@/api/live";
import type { ServiceRow } from "@/api/wire/api.live_state";
import { Notice } from "@/ui";

const INGRESS = "shoal-ingress";
const MAX_NAMED = 12;

/** Lists the URLs that stop working if the service is removed: all of them if it is the ingress. */
export function LostDomains({ service }: { service: ServiceRow }) {
  const { services } = useLive();
  const isIngress = service.Name === INGRESS;
  const kept = new Set(isIngress ? [] : services.flatMap(({ ID, Urls }) => (ID === service.ID ? [] : Urls)));
  const served = new Set((isIngress ? services : [service]).flatMap(({ Urls }) => Urls));
  const lost = [...served].filter((url) => !kept.has(url)).sort();
  if (!lost.length) return null;
  return (
    <Notice tone="bad">
      {isIngress && "This turns the ingress off. "}Visitors will no longer be able to reach{" "}
      {lost.slice(0, MAX_NAMED).join(", ")}
      {lost.length > MAX_NAMED && ` and ${lost.length - MAX_NAMED} more`}.
    </Notice>
  );
}
