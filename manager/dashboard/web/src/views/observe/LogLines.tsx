// The scrolling list of log lines.
import { Component } from "preact";
import { useLayoutEffect, useRef } from "preact/hooks";
import { useLive } from "@/api/live";
import type { ServiceRow } from "@/api/wire/api.live_state";
import type { LogEntry } from "@/api/wire/logs.search";
import { useKey } from "@/keys";
import { link } from "@/router";
import { Empty } from "@/ui";
import { shownSlot } from "@/views/services/states";
import type { Direction, LogWindow } from "./logWindow";
import { useTopOffset } from "./useTopOffset";

const TONES: Record<string, string> = { info: "busy", warn: "warn", error: "bad", fatal: "bad" };
const NEAR_END_PIXELS = 30;
const clock = new Intl.DateTimeFormat("en-GB", {
  day: "2-digit",
  month: "short",
  hour: "2-digit",
  minute: "2-digit",
  second: "2-digit",
  fractionalSecondDigits: 3,
});

interface Props {
  log: LogWindow;
  at: string;
  empty: string;
  /** The text of the line to highlight, if several have the timestamp `at`. */
  clicked: string;
  onJump: (line: LogEntry) => void;
}

export function LogLines({ log, at, clicked, empty, onJump }: Props) {
  const { lines, busy, error, live } = log.value;
  const { services } = useLive();
  const box = useRef<HTMLDivElement>(null);
  useTopOffset(box);
  // Scroll anchoring does not work at the very top, where earlier lines are inserted.
  const anchor = useRef<{ row: HTMLElement; top: number } | undefined>(undefined);
  const marked = at
    ? (lines.find(({ Time, Text }) => Time === at && Text === clicked) ??
      lines.find(({ Time }) => Time >= at))
    : undefined;
  useLayoutEffect(() => {
    const list = box.current!;
    const mark = list.querySelector<HTMLElement>("[aria-current]");
    if (live && log.atEnd) list.scrollTop = list.scrollHeight;
    else if (anchor.current?.row.isConnected) {
      list.scrollTop += anchor.current.row.offsetTop - anchor.current.top;
      anchor.current.top = anchor.current.row.offsetTop;
    } else if (at) list.scrollTop = mark ? mark.offsetTop - list.clientHeight / 3 : list.scrollHeight;
  }, [lines]);
  useLayoutEffect(() => {
    const list = box.current!;
    const size = new ResizeObserver(() => log.value.live && log.atEnd && list.scrollTo(0, list.scrollHeight));
    size.observe(list);
    return () => size.disconnect();
  }, []);
  const extend = (direction: Direction) => {
    const row = [...box.current!.querySelectorAll<HTMLElement>(".log-line")].at(
      direction === "before" ? 0 : -1,
    );
    anchor.current = row && { row, top: row.offsetTop };
    if (!busy) void log.extend(direction);
  };
  useKey("[", "Earlier lines", () => extend("before"));
  useKey("]", "Later lines", () => extend("after"));
  const more = (direction: Direction, label: string) =>
    log.value[direction] && (
      <button class="quiet" aria-busy={busy} onClick={() => extend(direction)}>
        {busy ? `Searching at ${clock.format(new Date(log.value[direction]))}…` : label}
      </button>
    );
  return (
    <div
      ref={box}
      class="log-lines"
      role="log"
      aria-label="Log lines"
      aria-live="off"
      tabIndex={0}
      onScroll={({ currentTarget: list }) =>
        (log.atEnd = list.scrollHeight - list.scrollTop - list.clientHeight < NEAR_END_PIXELS)
      }
    >
      {more("before", "Earlier lines")}
      {lines.map((line) => (
        <Line key={line} line={line} services={services} marked={line === marked} onJump={onJump} />
      ))}
      {!lines.length && !error && <Empty>{busy ? "Searching…" : empty}</Empty>}
      {more("after", "Later lines")}
    </div>
  );
}

interface LineProps {
  line: LogEntry;
  services: ServiceRow[];
  marked: boolean;
  onJump: Props["onJump"];
}

class Line extends Component<LineProps> {
  override shouldComponentUpdate({ marked }: LineProps) {
    return marked !== this.props.marked;
  }

  render({ line, services, marked, onJump }: LineProps) {
    const [service, slot = "", id = ""] = line.Task.split(".");
    const row = services.find(({ Name }) => Name === service);
    const number = /^\d+$/.test(slot) && shownSlot(Number(slot), row);
    const hue = [...id].reduce((total, letter) => (total * 31 + letter.charCodeAt(0)) % 360, 0);
    return (
      <div
        class={`log-line mono ${TONES[line.Level] ?? "plain"} ${line.Stream}`}
        aria-current={marked || undefined}
      >
        <button title="Show this line in context" onClick={() => onJump(line)}>
          <time dateTime={line.Time}>{clock.format(new Date(line.Time)).replace(",", "")}</time>
        </button>
        <a
          href={link("tasks", id)}
          title={`${line.Task} on ${line.Host}, ${line.Stream}`}
          style={{ "--hue": hue }}
        >
          {number ? `${service}.${number}` : service} <span class="muted">{line.Host}</span>
        </a>
        <span class="log-text">
          {line.Level && <b class="toned">{line.Level}</b>}
          {line.Text}
        </span>
      </div>
    );
  }
}
