// Views that the pages of services, stacks and tasks have as tabs.
import { lazy } from "@/ui";

export const Logs = lazy(() => import("@/views/observe/Logs"));
export const Charts = lazy(() => import("@/views/observe/Charts"));
export const Stats = lazy(() => import("@/views/observe/Stats"));
export const Shell = lazy(() => import("@/views/observe/Shell"));
export const Files = lazy(() => import("@/views/observe/Files"));
