import { useState } from "preact/hooks";
import { useLive } from "@/api/live";
import { refreshRole, session, signOut } from "@/api/session";
import { useReading } from "@/api/useGet";
import { areKeysOn, shortcuts, switchKeys, useKey } from "@/keys";
import { link } from "@/router";
import { Badge, Dialog, Icon } from "@/ui";
import { mayOpen, MENU, MORE, type View } from "@/views/table";
import { GoTo } from "./GoTo";
import { switchTheme } from "./theme";

/** The main menu. On a phone it collapses into a bar above the view. */
export function Sidebar({ current }: { current: string }) {
  const [open, setOpen] = useState<"menu" | "go" | "keys">();
  const close = () => setOpen(undefined);
  useKey(":", "Go to a page, service, app or node", () => setOpen("go"));
  useKey("/", "Search", () => setOpen("go"));
  useKey("?", "Show keyboard shortcuts", () => setOpen("keys"));
  const entry = ({ name, title, icon }: View) => (
    <a href={link(name)} aria-current={name === current ? "page" : undefined} onClick={close}>
      <Icon name={icon} />
      {title}
      {!name && <ProblemCount />}
    </a>
  );
  return (
    <header class={open === "menu" ? "sidebar unfolded" : "sidebar"}>
      <div class="masthead">
        <a class="brand" href="#/">
          <Icon name="shoal" />
          Shoal
        </a>
        <Connection />
        <button class="go" aria-label="Go to" aria-keyshortcuts=":" onClick={() => setOpen("go")}>
          <Icon name="search" />
          <span class="minor">Go to…</span>
          <kbd aria-hidden="true">:</kbd>
        </button>
        <button
          class="fold"
          aria-label="Menu"
          aria-expanded={open === "menu"}
          onClick={() => setOpen(open ? undefined : "menu")}
        >
          <Icon name="menu" />
        </button>
      </div>
      <nav aria-label="Main">
        {Object.entries(MENU).map(([heading, views]) => (
          <div role="group" aria-label={heading}>
            <small aria-hidden="true">{heading}</small>
            {views.filter(mayOpen).map(entry)}
          </div>
        ))}
        <details open={MORE.some(({ name }) => name === current)}>
          <summary>More</summary>
          <div>{MORE.filter(mayOpen).map(entry)}</div>
        </details>
      </nav>
      <div class="account">
        <User />
        <button class="quiet minor" title="Keyboard shortcuts" onClick={() => setOpen("keys")}>
          <Icon name="keys" />
        </button>
        <button class="quiet" title="Switch theme" onClick={switchTheme}>
          <Icon name="theme" />
        </button>
        <button class="quiet" title="Sign out" onClick={signOut}>
          <Icon name="leave" />
        </button>
      </div>
      {open === "go" && <GoTo onClose={close} />}
      {open === "keys" && <Keys onClose={close} />}
    </header>
  );
}

function User() {
  useReading("role", useLive().revisions?.Objects, () => refreshRole);
  return (
    <div>
      <strong>{session.value?.name}</strong>
      <small class="muted">{session.value?.role}</small>
    </div>
  );
}

function Connection() {
  const { cluster, broken } = useLive();
  if (broken) return <Badge tone="bad">offline</Badge>;
  if (!cluster) return null;
  return cluster.Quorum ? <Badge tone="good">live</Badge> : <Badge tone="warn">stale</Badge>;
}

function ProblemCount() {
  const { problems } = useLive();
  if (!problems[0]) return null;
  return (
    <span class={`count ${problems[0].Severity === "warning" ? "warn" : "bad"}`}>
      <span class="unseen">, problems: </span>
      {problems.length}
    </span>
  );
}

function Keys({ onClose }: { onClose: () => void }) {
  const active = new Map(shortcuts.map(({ key, description }) => [key, description]));
  return (
    <Dialog title="Keyboard shortcuts" onClose={onClose}>
      <dl class="keys">
        {[...active].map(([key, description]) => (
          <>
            <dt>
              <kbd>{key}</kbd>
            </dt>
            <dd>{description}</dd>
          </>
        ))}
      </dl>
      <label class="row muted">
        <input
          type="checkbox"
          defaultChecked={areKeysOn()}
          onChange={(event) => switchKeys(event.currentTarget.checked)}
        />
        Enable single-key shortcuts
      </label>
    </Dialog>
  );
}
