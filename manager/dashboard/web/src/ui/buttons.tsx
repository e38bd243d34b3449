import type { ComponentChildren } from "preact";
import { useState } from "preact/hooks";
import { hasRole, type Role } from "@/api/session";
import { messageOf } from "@/format";
import { useKey } from "@/keys";
import { FormDialog } from "./dialogs";
import { toast } from "./toasts";

interface ActionProps {
  label: string;
  /** Users below this role do not see the button. The manager enforces the role too. */
  needs: Role;
  /** Receives the form fields of `confirm`. */
  run: (fields: FormData) => unknown;
  /** The content of a confirmation dialog: text, a forecast or form fields. */
  confirm?: ComponentChildren;
  /** The dialog's heading. Defaults to the label. */
  title?: string;
  /** The toast to show on success. */
  done?: string;
  kind?: "primary" | "danger";
  shortcut?: string;
}

/** A button that runs an action and reports the result. */
export function ActionButton({ label, needs, run, confirm, title, done, kind, shortcut }: ActionProps) {
  const [phase, setPhase] = useState<"idle" | "asking" | "running">("idle");
  const act = async (fields: FormData) => {
    await run(fields);
    if (done) toast(done);
  };
  const press = async () => {
    if (phase !== "idle") return;
    if (confirm) return setPhase("asking");
    setPhase("running");
    await act(new FormData()).catch((error) => toast(messageOf(error), "bad"));
    setPhase("idle");
  };
  useKey(hasRole(needs) ? shortcut : undefined, label, press);
  if (!hasRole(needs)) return null;
  return (
    <>
      <button
        type="button"
        class={kind}
        aria-busy={phase === "running"}
        aria-description={title}
        aria-keyshortcuts={shortcut}
        onClick={press}
      >
        {label}
        {shortcut && <kbd aria-hidden="true">{shortcut}</kbd>}
      </button>
      {phase === "asking" && (
        <FormDialog
          title={title ?? label}
          submit={label}
          danger={kind === "danger"}
          onSubmit={act}
          onClose={() => setPhase("idle")}
        >
          {confirm}
        </FormDialog>
      )}
    </>
  );
}

/** A command, with a button that copies it. */
export function Copy({ text }: { text: string }) {
  const copy = () =>
    navigator.clipboard.writeText(text).then(
      () => toast("Copied"),
      (error) => toast(messageOf(error), "bad"),
    );
  return (
    <div class="copy">
      <code>{text}</code>
      <button type="button" onClick={copy}>
        Copy
      </button>
    </div>
  );
}
