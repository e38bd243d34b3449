import { useLive } from "@/api/live";
import type { TaskRow } from "@/api/wire/live_state";
import { plural } from "@/format";
import { link } from "@/router";
import { hasEnded, taskName, taskState, taskTone } from "./states";

const MOST_SQUARES = 48;

/** Live tasks by host, a square each. Keyboards and screen readers have them in the table. */
export function TaskMap({ tasks }: { tasks: TaskRow[] }) {
  const { nodes, services } = useLive();
  const names = new Map(services.map(({ ID, Name }) => [ID, Name]));
  const byHost = Map.groupBy(
    tasks.filter((task) => !hasEnded(task)).sort((a, b) => a.Slot - b.Slot),
    (task) => task.NodeID,
  );
  if (!byHost.size) return null;
  return (
    <ul class="task-map" aria-label="Tasks by host">
      {[...nodes, { ID: "", Name: "No host" }].map(({ ID, Name }) => {
        const own = byHost.get(ID);
        return (
          own && (
            <li key={ID}>
              <div class="row spread">
                {ID ? <a href={link("hosts", ID)}>{Name}</a> : Name}{" "}
                <small class="muted">{plural(own.length, "task")}</small>
              </div>
              <div class="squares" aria-hidden="true">
                {own.slice(0, MOST_SQUARES).map((task) => (
                  <a
                    key={task.ID}
                    class={task.Old ? "plain" : taskTone(task)}
                    href={link("tasks", task.ID)}
                    tabIndex={-1}
                    title={`${taskName(task, names.get(task.ServiceID), Name)}: ${taskState(task)}${task.Old ? ", old spec" : ""}`}
                  />
                ))}
                {own.length > MOST_SQUARES && <small class="muted">+{own.length - MOST_SQUARES}</small>}
              </div>
            </li>
          )
        );
      })}
    </ul>
  );
}
