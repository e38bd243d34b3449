// All views, in menu order. `#/NAME/A/B` renders the view NAME with the parts A and B.
// Names are part of URLs in bookmarks and alert messages, so they stay when a title changes.
import type { ComponentType } from "preact";
import { hasRole, isLimited } from "@/api/session";
import type { ViewProps } from "@/router";
import { type IconName, lazy } from "@/ui";
import Overview from "./overview/Overview";

export interface View {
  name: string;
  title: string;
  icon: IconName;
  component: ComponentType<ViewProps>;
  /** Who may open it: a lowest role, or `cluster` for users who are not limited to apps. */
  needs?: "admin" | "deployer" | "cluster";
}

function view(
  name: string,
  title: string,
  icon: IconName,
  load: () => Promise<{ default: ComponentType<ViewProps> }>,
  needs?: View["needs"],
): View {
  return { name, title, icon, component: lazy(load), needs };
}

function resource(
  title: keyof typeof import("./resources/Resources"),
  icon: IconName,
  needs?: View["needs"],
): View {
  const load = async () => ({ default: (await import("./resources/Resources"))[title] });
  return view(title.toLowerCase(), title, icon, load, needs);
}

/** The views of the menu, grouped by heading. What an app's owner needs comes first. */
export const MENU: Record<string, View[]> = {
  Apps: [
    { name: "", title: "Overview", icon: "pulse", component: Overview },
    view("stacks", "Apps", "stack", () => import("./apps/Apps")),
    view("logs", "Logs", "logs", () => import("./observe/LogsPage")),
    view("usage", "Usage", "gauge", () => import("./usage/UsagePage")),
    view("charts", "Charts", "chart", () => import("./observe/ChartsPage")),
    view("timeline", "Activity", "clock", () => import("./timeline/TimelinePage")),
    view("alerts", "Alerts", "bell", () => import("./alerts/Alerts")),
  ],
  Cluster: [
    view("hosts", "Nodes", "host", () => import("./nodes/Nodes"), "cluster"),
    view("domains", "Domains", "globe", () => import("./domains/Domains"), "cluster"),
    view("backups", "Backups", "backup", () => import("./backups/Backups"), "admin"),
  ],
};

/** The views that the menu folds away under "More". */
export const MORE: View[] = [
  view("updates", "Updates", "list", () => import("./updates/Updates")),
  view("services", "Services", "service", () => import("./services/Services")),
  view("containers", "Containers", "container", () => import("./resources/Containers"), "cluster"),
  view("volumes", "Volumes", "volume", () => import("./resources/Volumes")),
  resource("Images", "image", "cluster"),
  resource("Networks", "network", "cluster"),
  resource("Secrets", "secret", "cluster"),
  resource("Configs", "file", "cluster"),
  view("users", "Users", "user", () => import("./users/Users")),
];

export const VIEWS: View[] = [
  ...Object.values(MENU).flat(),
  ...MORE,
  view("tasks", "Tasks", "service", () => import("./services/Tasks")),
  view("new", "New app", "stack", () => import("./apps/NewApp"), "deployer"),
];

export const mayOpen = ({ needs }: View) => (needs === "cluster" ? !isLimited() : hasRole(needs ?? "viewer"));
