import { useLive } from "@/api/live";
import { hasRole } from "@/api/session";
import { link, nodeLink, type ViewProps } from "@/router";
import { Ago, Empty, Facts, Notice, Page, Tabs } from "@/ui";
import { Files, Logs, Shell, Stats } from "./embedded";
import { TaskState, taskName } from "./states";
import { TaskMap } from "./TaskMap";
import { TaskTable } from "./TaskTable";

export default function Tasks({ parts: [id, tab = ""] }: ViewProps) {
  const { tasks } = useLive();
  if (id) return <TaskPage id={id} tab={tab === "logs" ? "" : tab} />;
  return (
    <Page title="All tasks" parents={[["Services", link("services")]]}>
      <TaskMap tasks={tasks} />
      <TaskTable tasks={tasks} />
    </Page>
  );
}

function TaskPage({ id, tab }: { id: string; tab: string }) {
  const { tasks, services, nodes, complete } = useLive();
  const task = tasks.find(({ ID }) => ID === id);
  const parents: [string, string][] = [["Services", link("services")]];
  if (!task) {
    const subtitle = "This task no longer exists. Its node keeps the logs for a few days.";
    return (
      <Page title={`Task ${id}`} parents={parents} subtitle={complete && subtitle}>
        {complete && (
          <Logs task={id} empty="No lines were found: the task wrote none, or its log has expired." />
        )}
      </Page>
    );
  }
  const service = services.find(({ ID }) => ID === task.ServiceID);
  const node = nodes.find(({ ID }) => ID === task.NodeID)?.Name;
  if (service) parents.push([service.Name, link("services", service.Name)]);
  const container = task.ContainerID;
  const isRunning = container && ["starting", "running"].includes(task.State);
  const facts = {
    Node: node && <a href={nodeLink(task.NodeID)}>{node}</a>,
    Since: <Ago time={task.Since} />,
    "Desired state": task.DesiredState !== task.State && task.DesiredState,
    "Exit code": task.ExitCode,
    Task: <code>{id}</code>,
    Container: container && <code>{container.slice(0, 12)}</code>,
  };
  const idle = <Empty>This task has no running container.</Empty>;
  return (
    <Page
      title={taskName(task, service, node)}
      parents={parents}
      status={<TaskState task={task} />}
      actions={<Facts facts={facts} />}
    >
      {task.Error && <Notice tone="warn">{task.Error}</Notice>}

      <Tabs
        base={link("tasks", id)}
        current={tab}
        tabs={{ "": "Logs", stats: "Stats", ...(hasRole("deployer") && { shell: "Shell", files: "Files" }) }}
      />
      {tab === "" && <Logs task={id} />}
      {tab === "stats" && (isRunning ? <Stats container={container} /> : idle)}
      {tab === "shell" && (isRunning ? <Shell container={container} /> : idle)}
      {tab === "files" && (container ? <Files container={container} /> : idle)}
    </Page>
  );
}
