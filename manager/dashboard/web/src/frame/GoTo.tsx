import { useState } from "preact/hooks";
import { type Live, useLive } from "@/api/live";
import { isLimited } from "@/api/session";
import { matches } from "@/format";
import { link, navigate } from "@/router";
import { Dialog, Empty, Icon, type IconName } from "@/ui";
import { mayOpen, VIEWS } from "@/views/table";

interface Target {
  name: string;
  kind: string;
  icon: IconName;
  url: string;
}

const MAX_SHOWN = 10;

function targets({ services, nodes }: Live): Target[] {
  const apps = new Set(services.map(({ App }) => App).filter(Boolean));
  const target = (name: string, kind: string, icon: IconName, ...parts: string[]) => ({
    name,
    kind,
    icon,
    url: link(...parts),
  });
  return [
    ...VIEWS.filter(mayOpen).map(({ name, title, icon }) => target(title, "page", icon, name)),
    ...[...apps].map((name) => target(name, "app", "stack", "stacks", name)),
    ...services.map(({ Name }) => target(Name, "service", "service", "services", Name)),
    ...(isLimited() ? [] : nodes).map(({ ID, Name }) => target(Name, "node", "host", "hosts", ID)),
    ...services.map(({ Name }) => target(Name, "logs", "logs", "services", Name, "logs")),
  ];
}

/** A dialog that finds a page, app, service or node by name and opens it. */
export function GoTo({ onClose }: { onClose: () => void }) {
  const [text, setText] = useState("");
  const [chosen, setChosen] = useState(0);
  const isExact = ({ name }: Target) => Number(name.toLowerCase() === text.trim().toLowerCase());
  const found = targets(useLive())
    .filter(({ name, kind }) => matches(`${name} ${kind}`, text))
    .sort((a, b) => isExact(b) - isExact(a))
    .slice(0, MAX_SHOWN);
  const go = (target?: Target) => {
    if (!target) return;
    onClose();
    navigate(target.url);
  };
  const onKeyDown = (event: KeyboardEvent) => {
    if (event.key === "Enter") go(found[chosen]);
    else if (event.key === "ArrowDown") setChosen(Math.min(chosen + 1, found.length - 1));
    else if (event.key === "ArrowUp") setChosen(Math.max(chosen - 1, 0));
    else return;
    event.preventDefault();
  };
  return (
    <Dialog title="Go to" onClose={onClose}>
      <input
        type="text"
        role="combobox"
        aria-label="Name"
        aria-expanded
        aria-controls="targets"
        aria-activedescendant={found[chosen] && `target-${chosen}`}
        placeholder="Page, service, app or node"
        autocapitalize="off"
        value={text}
        onKeyDown={onKeyDown}
        onInput={(event) => {
          setText(event.currentTarget.value);
          setChosen(0);
        }}
      />
      <div id="targets" role="listbox" aria-label="Matches">
        {found.map((target, index) => (
          <div
            id={`target-${index}`}
            role="option"
            aria-selected={index === chosen}
            onClick={() => go(target)}
          >
            <Icon name={target.icon} />
            <span>{target.name}</span>
            <small class="muted">{target.kind}</small>
          </div>
        ))}
      </div>
      {!found.length && <Empty>No matches.</Empty>}
    </Dialog>
  );
}
