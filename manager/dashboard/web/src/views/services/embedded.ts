// Views that the pages of services, stacks and tasks have as tabs.
import { may } from "@/api/session";
import { lazy } from "@/ui";

export const Logs = lazy(() => import("@/views/observe/Logs"));
export const Charts = lazy(() => import("@/views/observe/Charts"));
export const Stats = lazy(() => import("@/views/observe/Stats"));
export const Shell = lazy(() => import("@/views/observe/Shell"));
export const Files = lazy(() => import("@/views/observe/Files"));
export const Timeline = lazy(() => import("@/views/timeline/Timeline"));

/** Services and stacks have the same tabs, but for the name of the first. */
export function tabsAfter(first: string): Record<string, string> {
  const spec = may("deployer") && { spec: "Spec" };
  return { "": first, logs: "Logs", charts: "Charts", ...spec, versions: "Versions", timeline: "Time line" };
}
