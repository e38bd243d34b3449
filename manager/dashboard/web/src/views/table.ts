// All views, in menu order. `#/NAME/A/B` renders the view NAME with the parts A and B.
// Names are part of URLs in bookmarks and alert messages, so they stay when a title changes.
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
  /** The lowest role that sees it in the menu. */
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

/** The views, grouped by menu heading. */
export const MENU: Record<string, View[]> = {
  Cluster: [
    { name: "", title: "Overview", icon: "pulse", component: Overview },
    view("services", "Services", "service", () => import("./services/Services")),
    view("stacks", "Apps", "stack", () => import("./apps/Apps")),
    view("hosts", "Nodes", "host", () => import("./nodes/Nodes")),
  ],
  Monitoring: [
    view("logs", "Logs", "logs", () => import("./observe/LogsPage")),
    view("charts", "Charts", "chart", () => import("./observe/ChartsPage")),
    view("timeline", "Activity", "clock", () => import("./timeline/TimelinePage")),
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
