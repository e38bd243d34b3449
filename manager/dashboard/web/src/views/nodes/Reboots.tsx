// The running or last rolling reboot, and the schedule.
import { post } from "@/api/client";
import { useLive } from "@/api/live";
import { useGet } from "@/api/useGet";
import type { RebootQueue, RebootRow, RebootStatus, ScheduledReboots } from "@/api/wire/api.reboots";
import { sentence } from "@/format";
import { ActionButton, Ago, Badge, Card, Facts, Loaded, Notice, type Tone } from "@/ui";
import { REBOOTS, RebootButton } from "./RebootButton";

const TONES: Record<string, Tone> = {
  running: "busy",
  finished: "good",
  stopped: "bad",
  done: "good",
};
const ACTIVE_PHASES = ["waiting", "moving", "rebooting", "recovering"];
const SELECTIONS: Record<string, string> = { all: "All nodes", needed: "The nodes that need it" };

/** On a node's page, it shows only a running or stopped reboot that includes the node. */
export function Reboots({ nodeID }: { nodeID?: string }) {
  const status = useGet<RebootStatus>(REBOOTS, useLive().revisions?.Objects);
  const queue = status.data?.Queue;
  const [isRunning, hasStopped] = [queue?.State === "running", queue?.State === "stopped"];
  const isIncluded = (isRunning || hasStopped) && queue?.Nodes.some(({ ID }) => ID === nodeID);
  if (nodeID && !isIncluded) return null;
  const cancel = () => post(`${REBOOTS}/cancel`).then(status.reload);
  const actions = (
    <>
      <ActionButton
        label="Cancel"
        title="Cancel the rolling reboot"
        submit="Reboot no further node"
        needs="admin"
        hidden={!isRunning}
        confirm={<p>A node that has begun its reboot finishes it. The schedule, if there is one, stays.</p>}
        run={cancel}
        done="No further node is rebooted"
      />
      <ActionButton
        label="Dismiss"
        title="Dismiss the stopped reboot"
        needs="admin"
        hidden={!hasStopped}
        confirm={<p>The remaining nodes are not rebooted now. It no longer holds back scheduled reboots.</p>}
        run={cancel}
      />
      {!nodeID && <RebootButton hidden={isRunning} />}
    </>
  );
  return (
    <Card title="Reboots" actions={actions}>
      <Loaded from={status}>
        {({ Queue, Schedule }) => (
          <>
            {!nodeID && <Needs />}
            {Queue && <Progress {...Queue} />}
            {!nodeID && <Timetable schedule={Schedule} />}
          </>
        )}
      </Loaded>
    </Card>
  );
}

/** One line for each reason, since an update usually reaches all nodes. */
function Needs() {
  const { nodes } = useLive();
  const reasons = new Set(nodes.map(({ RebootNeeded }) => RebootNeeded).filter(Boolean));
  const lines = [...reasons].map((reason) => {
    const names = nodes.filter(({ RebootNeeded }) => RebootNeeded === reason).map(({ Name }) => Name);
    return sentence(`${names.join(", ")} ${names.length > 1 ? "need" : "needs"} a reboot: ${reason}`);
  });
  return lines.length ? <Notice tone="warn">{lines.join("\n")}</Notice> : null;
}

function Progress({ State, IsScheduled, Nodes, Message, StartedAt, UpdatedAt, Deadline }: RebootQueue) {
  const isRunning = State === "running";
  const toneOf = ({ Phase }: RebootRow) =>
    isRunning && ACTIVE_PHASES.includes(Phase) ? "busy" : TONES[Phase];
  return (
    <>
      <Facts
        facts={{
          [isRunning ? "Rolling reboot" : "Last rolling reboot"]: <Badge tone={TONES[State]}>{State}</Badge>,
          [IsScheduled ? "Began on schedule" : "Began"]: <Ago time={StartedAt} />,
          Ended: !isRunning && <Ago time={UpdatedAt} />,
          "Stops without progress": Deadline && <Ago time={Deadline} />,
        }}
      />
      <div class="row" role="list" aria-label="Order of the reboots">
        {Nodes.map((node) => (
          <span key={node.ID} role="listitem">
            <Badge tone={toneOf(node)}>
              {node.Name}: {node.Phase}
            </Badge>
          </span>
        ))}
      </div>
      {Message && (
        <Notice tone={TONES[State]}>{sentence(`${isRunning ? "Waiting for" : "Cause:"} ${Message}`)}</Notice>
      )}
    </>
  );
}

function Timetable({ schedule }: { schedule: ScheduledReboots | null }) {
  if (!schedule)
    return (
      <p class="muted">
        No reboots are scheduled: <code>shoal node reboot --needed --schedule '0 4 * * SUN'</code>
      </p>
    );
  const { Cron, Selection, Nodes, DueAt, Paused } = schedule;
  return (
    <>
      <Facts
        facts={{
          Schedule: <code>{Cron}</code>,
          For: SELECTIONS[Selection] ?? Nodes.join(", "),
          Next: Paused ? <Badge tone="warn">paused</Badge> : <Ago time={DueAt} />,
        }}
      />
      {Paused && <Notice tone="warn">{`The schedule is paused: ${Paused}.`}</Notice>}
    </>
  );
}
