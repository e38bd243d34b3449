import { useMemo } from "preact/hooks";
import { useLive } from "@/api/live";
import type { TaskRow } from "@/api/wire/live_state";
import { compareNames } from "@/format";
import { link, useQuery } from "@/router";
import { Ago, Card, type Column, Search, Table, useSearch } from "@/ui";
import { hasEnded, TaskState, taskName } from "./states";

type Row = TaskRow & { name: string; host: string };

function note({ Error: error, ExitCode }: TaskRow): string {
  return error || (ExitCode === null ? "" : `exit code ${ExitCode}`);
}

const COLUMNS: Column<Row>[] = [
  {
    title: "Task",
    sort: (task) => task.name,
    cell: (task) => (
      <>
        <a href={link("tasks", task.ID)}>{task.name}</a>
        {task.Old && <small class="muted"> old spec</small>}
      </>
    ),
  },
  {
    title: "Host",
    width: "16%",
    sort: (task) => task.host,
    cell: (task) =>
      task.host ? <a href={link("hosts", task.NodeID)}>{task.host}</a> : <span class="muted">none</span>,
  },
  { title: "State", width: "124px", sort: (task) => task.State, cell: (task) => <TaskState task={task} /> },
  {
    title: "Since",
    width: "124px",
    minor: true,
    sort: (task) => Date.parse(task.Since),
    cell: (task) => (
      <span class="muted">
        <Ago time={task.Since} />
      </span>
    ),
  },
  {
    title: "Message",
    width: "34%",
    minor: true,
    cell: (task) => (
      <span class="muted" title={note(task)}>
        {note(task)}
      </span>
    ),
  },
];

/** Tasks with a search. Those that have been replaced show on request. */
export function TaskTable({ tasks }: { tasks: TaskRow[] }) {
  const { nodes, services, complete } = useLive();
  const [ended, setEnded] = useQuery("ended");
  const rows = useMemo(() => {
    const names = new Map([...nodes, ...services].map(({ ID, Name }) => [ID, Name]));
    const named = tasks.map((task) => {
      const host = names.get(task.NodeID) ?? "";
      return { ...task, host, name: taskName(task, names.get(task.ServiceID), host) };
    });
    named.sort((a, b) => compareNames(a.name, b.name) || Date.parse(b.Since) - Date.parse(a.Since));
    return named.filter((task, index) => ended || !hasEnded(task) || !isReplaced(task, named[index - 1]));
  }, [tasks, nodes, services, ended]);
  const found = useSearch(rows, (task) => `${task.name} ${task.host} ${task.State} ${task.Error}`);
  const actions = (
    <>
      <button aria-pressed={Boolean(ended)} onClick={() => setEnded(ended ? "" : "yes")}>
        Show ended
      </button>
      <Search label="Search tasks" />
    </>
  );
  return (
    <Card title="Tasks" actions={actions}>
      <Table
        label="Tasks"
        rows={found}
        columns={COLUMNS}
        rowKey={(task) => task.ID}
        empty={complete ? "No tasks." : "Loading…"}
      />
    </Card>
  );
}

/** The last task of a slot that failed or completed still says how that slot stands. */
function isReplaced(task: Row, newer?: Row): boolean {
  return task.State === "shutdown" || task.DesiredState === "remove" || newer?.name === task.name;
}
