// A dialog that previews a change, applies it and shows its progress.
import { useRef, useState } from "preact/hooks";
import { call, readLines, request } from "@/api/client";
import type { DeployEvent, Progress, Verdict } from "@/api/wire/api.apps";
import type { PlannedChange, Preview, Request } from "@/api/wire/api.services";
import { messageOf, plural } from "@/format";
import { Badge, FormDialog, Notice, toast } from "@/ui";
import { Risks } from "./Risks";
import "./spec.css";

interface Props {
  title: string;
  submit: string;
  preview: Preview;
  onDone: () => void;
  onClose: () => void;
}

const LINE_TONES: Record<string, string> = { "+": "good", "-": "bad", "@": "muted" };

export function Review({ title, submit, preview, onDone, onClose }: Props) {
  const { Changes, Notices, Difference, Requests, Risks: risks = [] } = preview;
  const [steps, setSteps] = useState<Record<string, Progress>>({});
  const [notes, setNotes] = useState<string[]>([]);
  const sent = useRef(0); // a retry continues with the request that failed
  const shown = useRef<HTMLUListElement>(null);
  const apply = async () => {
    let summary = "";
    const show = ({ Progress: step, Notice: note }: DeployEvent) => {
      if (step) setSteps((all) => ({ ...all, [`${step.Kind} ${step.Name}`]: step }));
      if (note && !Notices.includes(note)) setNotes((all) => [...new Set([...all, note])]);
    };
    try {
      for (const change of Requests.slice(sent.current)) {
        summary = await send(change, show);
        sent.current++;
      }
    } catch (error) {
      if (!sent.current) throw error;
      throw new Error(
        `${messageOf(error)}\n${sent.current} of ${Requests.length} changes were applied before the error.`,
      );
    }
    if (preview.Verify) summary = await send(preview.Verify, show);
    toast(Changes.length ? summary : "The file was saved");
    if (shown.current) onDone();
  };
  return (
    <FormDialog
      wide
      title={title}
      submit={submit}
      danger={risks.length > 0 || Changes.some(({ Action }) => Action === "remove")}
      disabled={!Requests.length}
      onSubmit={apply}
      onClose={onClose}
    >
      {!Requests.length && <Notice>No changes.</Notice>}
      {Requests.length > 0 && !Changes.length && (
        <Notice>Only the file's text changes. No tasks restart.</Notice>
      )}
      <Risks risks={risks} />
      <ul ref={shown} class="effects" aria-label="Effects">
        {Changes.filter(({ Action }) => Action !== "keep").map((change) => (
          <Effect {...change} />
        ))}
      </ul>
      {Notices.map((notice) => (
        <Notice tone="warn">{notice}</Notice>
      ))}
      {Difference.length > 0 && (
        <figure class="difference mono" aria-label="Diff" tabIndex={0}>
          {Difference.map((line) => (
            <div class={LINE_TONES[line.charAt(0)]}>{line}</div>
          ))}
        </figure>
      )}
      <ul class="effects" aria-label="Progress" aria-live="polite">
        {Object.values(steps).map(({ Name, State, Detail, Done, Failed }) => (
          <li class="row">
            <Badge tone={Failed ? "bad" : Done ? "good" : "busy"}>{State}</Badge> <strong>{Name}</strong>{" "}
            <span class="muted">{Detail}</span>
          </li>
        ))}
      </ul>
      {notes.map((note) => (
        <Notice>{note}</Notice>
      ))}
    </FormDialog>
  );
}

function Effect({ Kind, Name, Action, Fields, Restarts, Unplaced, Reason, Obstacles }: PlannedChange) {
  return (
    <li class="row">
      <Badge tone={Action === "remove" ? "bad" : "busy"}>
        {Action} {Kind}
      </Badge>{" "}
      <strong>{Name}</strong> <span class="muted">{Fields?.join(", ")}</span>
      {Restarts ? (
        <Badge tone="warn">restarts {plural(Restarts, "task")}</Badge>
      ) : (
        Kind === "service" && Action === "update" && <Badge>no restart</Badge>
      )}
      {Unplaced ? (
        <Notice tone="bad">
          {plural(Unplaced, "task")} could not be scheduled: {Reason}
        </Notice>
      ) : null}
      {Obstacles?.map((obstacle) => (
        <Notice key={obstacle} tone="bad">
          The service would fail to start: {obstacle}
        </Notice>
      ))}
    </li>
  );
}

/** Sends one change and returns its summary. A streamed change fails unless its verdict reports success. */
async function send({ Method, Path, Body }: Request, onEvent: (event: DeployEvent) => void): Promise<string> {
  if (!/^\/shoal\/v1\/(apps|services)\/[^/]+\/(edit|rollback|verify)$/.test(Path)) {
    await call(Method, Path, Body);
    return "Change submitted";
  }
  let verdict: Verdict | undefined;
  await readLines<DeployEvent>(await request(Method, Path, Body), (event) => {
    onEvent(event);
    verdict ??= event.Verdict ?? undefined;
  });
  if (!verdict)
    throw new Error(
      "The connection to the manager was lost. Try again to continue where the change stopped.",
    );
  if (verdict.Succeeded) return verdict.Summary;
  const failures = (verdict.Failures ?? []).map(
    ({ Service, Message, Outcome }) => `${Service}: ${Message}${Outcome ? `\n${Outcome}` : ""}`,
  );
  throw new Error([verdict.Summary, ...failures].join("\n"));
}
