// All views, in the order of the menu. `#/NAME/A/B` draws the view NAME with the parts A and B.
import type { ComponentType } from "preact";
import type { Role } from "@/api/session";
import type { ViewProps } from "@/router";
import { type IconName, lazy } from "@/ui";
import Overview from "./overview/Overview";

export interface View {
  name: string;
  title: string;
  icon: IconName;
  component: ComponentType<ViewProps>;
  /** The lowest role that has it in its menu. */
  needs?: Role;
}

function view(
  name: string,
  title: string,
  icon: IconName,
  load: () => Promise<{ default: ComponentType<ViewProps> }>,
  needs?: Role,
): View {
  return { name, title, icon, component: lazy(load), needs };
}

function resource(title: keyof typeof import("./resources/Resources"), icon: IconName): View {
  const load = async () => ({ default: (await import("./resources/Resources"))[title] });
  return view(title.toLowerCase(), title, icon, load);
}

/** By the heading that they stand under. */
export const MENU: Record<string, View[]> = {
  Cluster: [
    { name: "", title: "Overview", icon: "pulse", component: Overview },
    view("services", "Services", "service", () => import("./services/Services")),
    view("stacks", "Stacks", "stack", () => import("./stacks/Stacks")),
    view("hosts", "Hosts", "host", () => import("./hosts/Hosts")),
  ],
  Activity: [
    view("logs", "Logs", "logs", () => import("./observe/LogsPage")),
    view("charts", "Charts", "chart", () => import("./observe/ChartsPage")),
    view("timeline", "Time line", "clock", () => import("./timeline/TimelinePage")),
    view("alerts", "Alerts", "bell", () => import("./alerts/Alerts")),
  ],
  Resources: [
    resource("Images", "image"),
    resource("Volumes", "volume"),
    resource("Networks", "network"),
    resource("Secrets", "secret"),
    resource("Configs", "file"),
  ],
  Settings: [view("users", "Users", "user", () => import("./users/Users"))],
};

export const VIEWS: View[] = [
  ...Object.values(MENU).flat(),
  view("tasks", "Tasks", "service", () => import("./services/Tasks")),
];
