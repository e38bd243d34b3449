import { useLive } from "@/api/live";
import { Page } from "@/ui";
import { TaskTable } from "./TaskTable";

export default function Tasks() {
  return (
    <Page title="All tasks">
      <TaskTable tasks={useLive().tasks} />
    </Page>
  );
}
