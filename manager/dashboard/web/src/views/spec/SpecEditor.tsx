import { useState } from "preact/hooks";
import { post } from "@/api/client";
import { session } from "@/api/session";
import { useGet } from "@/api/useGet";
import type { Preview, Source } from "@/api/wire/service_api";
import { messageOf } from "@/format";
import { navigate } from "@/router";
import { Card, Loaded, Notice } from "@/ui";
import { CodeEditor } from "./CodeEditor";
import { Review } from "./Review";

/** By route. An edit outlasts a look at the logs, but is never stored: it may hold passwords. */
const drafts = new Map<string, Source>();
session.subscribe(() => session.value || drafts.clear());
addEventListener("beforeunload", (event) => drafts.size > 0 && event.preventDefault());

interface Props {
  /** Of the service or the stack. */
  route: string;
  revision: number;
  /** Where the rollout can be watched. */
  home: string;
}

/** The spec as a Compose file. An edit is sent only from its review. */
export function SpecEditor({ route, revision, home }: Props) {
  const source = useGet<Source>(`${route}/source`, revision);
  const [draft, setDraft] = useState(drafts.get(route));
  const [check, setCheck] = useState<{ busy?: boolean; preview?: Preview; error?: string }>({});
  const keep = (edited?: Source) => {
    if (edited) drafts.set(route, edited);
    else drafts.delete(route);
    setDraft(edited);
  };
  const discard = () => {
    keep(undefined);
    setCheck({});
  };
  const review = () => {
    if (!draft || check.busy) return;
    setCheck({ busy: true });
    post<Preview>(`${route}/preview`, draft).then(
      (preview) => setCheck({ preview }),
      (error) => setCheck({ error: messageOf(error) }),
    );
  };
  const actions = (
    <>
      <button disabled={!draft} onClick={discard}>
        Discard
      </button>
      <button
        class="primary"
        disabled={!draft}
        aria-busy={check.busy}
        aria-keyshortcuts="Control+Enter"
        onClick={review}
      >
        Review changes<kbd aria-hidden="true">Ctrl ↵</kbd>
      </button>
    </>
  );
  return (
    <Loaded from={source}>
      {(stored) => (
        <Card title="Compose file" actions={actions}>
          {draft && draft.Base !== stored.Base && !check.preview && (
            <Notice tone="warn">
              The spec has changed since you began. Your text would undo that, as its review will show.{" "}
              <button onClick={() => keep({ ...draft, Base: stored.Base })}>Keep my text</button>
            </Notice>
          )}
          {check.error && <Notice tone="bad">{check.error}</Notice>}
          <CodeEditor
            label="Spec"
            text={(draft ?? stored).Text}
            onSubmit={review}
            onEdit={(Text) => keep(Text === stored.Text ? undefined : { ...(draft ?? stored), Text })}
          />
          {check.preview && (
            <Review
              title="Review changes"
              submit="Apply"
              preview={check.preview}
              onClose={() => setCheck({})}
              onDone={() => {
                discard();
                navigate(home);
              }}
            />
          )}
        </Card>
      )}
    </Loaded>
  );
}
