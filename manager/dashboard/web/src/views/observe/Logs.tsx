// The merged logs of many tasks. The search, the level and the time are stored in the URL.
import { useEffect, useMemo, useState } from "preact/hooks";
import type { LogEntry } from "@/api/wire/logs.search";
import { useKey } from "@/keys";
import { useQuery } from "@/router";
import { useStore } from "@/store";
import { Field, FormDialog, Notice, Search } from "@/ui";
import { download } from "./download";
import { LogLines } from "./LogLines";
import { lineTime, LogWindow } from "./logWindow";
import { Choice, type Option, queryOf, type Scope, ScopeChoice, useScope } from "./scope";
import "./logs.css";

const LEVELS: Option[] = [
  ["", "All levels"],
  ["info", "Info and above"],
  ["warn", "Warning and above"],
  ["error", "Errors"],
];
const TYPING_MS = 400;

export default function Logs({ empty = "No logs yet.", ...page }: Scope & { empty?: string }) {
  const [search, setSearch] = useQuery("q");
  const [level, setLevel] = useQuery("level");
  const [matchCase, setMatchCase] = useQuery("case");
  const [regex, setRegex] = useQuery("regex");
  const [time, setAt] = useQuery("at");
  const at = Number.isNaN(Date.parse(time)) ? "" : lineTime(time);
  const [clicked, setClicked] = useState("");
  const [asking, setAsking] = useState(false);
  const log = useLog(
    queryOf({ ...useScope(page), search, level, ignorecase: !matchCase, regex: regex ? "1" : "0" }),
    at,
    search ? TYPING_MS : 0,
  );
  const { lines, live, warnings, error } = useStore(log);
  const switchLive = () => (at ? setAt("") : live ? log.pause() : void log.follow());
  const showAround = ({ Time, Text }: LogEntry) => {
    setSearch("");
    setLevel("");
    setAt(Time);
    setClicked(Text);
  };
  const save = () =>
    download(
      "logs.txt",
      new Blob(lines.map(({ Time, Task, Host, Text }) => `${Time} ${Task}@${Host} ${Text}\n`)),
    );
  useKey("f", "Start or stop following the logs", switchLive);
  useKey("@", "Jump to a time", () => setAsking(true));
  return (
    <div class="column logs">
      <div class="row">
        <Search label="Search logs" />
        <button
          aria-label="Match case"
          title="Match case"
          aria-pressed={!!matchCase}
          onClick={() => setMatchCase(matchCase ? "" : "1")}
        >
          Aa
        </button>
        <button
          aria-label="Regular expression"
          title="Regular expression"
          aria-pressed={!!regex}
          onClick={() => setRegex(regex ? "" : "1")}
        >
          .*
        </button>
        <Choice name="level" label="Level" options={LEVELS} />
        <ScopeChoice page={page} />
        <button onClick={() => setAsking(true)}>Jump to a time</button>
        <button aria-pressed={live} onClick={switchLive}>
          Follow
        </button>
        <button disabled={!lines.length} onClick={save}>
          Download
        </button>
      </div>
      {error && <Notice tone="bad">{error}</Notice>}
      {warnings.map((warning) => (
        <Notice key={warning} tone="warn">
          {warning}
        </Notice>
      ))}
      <LogLines
        key={log}
        log={log}
        at={at}
        clicked={clicked}
        onJump={showAround}
        empty={search || level ? "No matching lines." : empty}
      />
      {asking && <JumpDialog at={at} onJump={setAt} onClose={() => setAsking(false)} />}
    </div>
  );
}

function useLog(query: string, at: string, delay: number): LogWindow {
  const log = useMemo(() => new LogWindow(`/shoal/v1/logs?${query}`), [query, at]);
  useEffect(() => {
    const timer = setTimeout(() => (at ? log.jump(at) : log.follow()), delay);
    return () => {
      clearTimeout(timer);
      log.pause();
    };
  }, [log]);
  return log;
}

function JumpDialog({
  at,
  onJump,
  onClose,
}: {
  at: string;
  onJump: (time: string) => void;
  onClose: () => void;
}) {
  const [start] = useState(() => new Date(Date.parse(at) || Date.now()));
  const local = new Date(start.getTime() - start.getTimezoneOffset() * 60_000).toISOString().slice(0, 19);
  return (
    <FormDialog
      title="Jump to a time"
      submit="Jump"
      onClose={onClose}
      onSubmit={async (fields) => onJump(new Date(`${fields.get("time")}`).toISOString())}
    >
      <Field label="Time" hint={`In your time zone, ${Intl.DateTimeFormat().resolvedOptions().timeZone}.`}>
        <input
          name="time"
          type="datetime-local"
          step={1}
          max="9999-01-01T00:00"
          defaultValue={local}
          required
        />
      </Field>
    </FormDialog>
  );
}
