// The loaded lines of one log search: a contiguous window that can be extended at either end.
import { ApiError, get, sleep } from "@/api/client";
import { follow } from "@/api/socket";
import type { LogEntry, LogPage } from "@/api/wire/logs.search";
import { messageOf } from "@/format";
import { Store } from "@/store";

export type Direction = "before" | "after";

export interface LogState {
  lines: LogEntry[];
  /** The timestamps at both ends of the window; empty if there are no more lines in that direction. */
  before: string;
  after: string;
  live: boolean;
  busy: boolean;
  warnings: string[];
  error: string;
}

const MAX_LINES = 2000;
const RETRY_MS = 2000;
const DRAW_MS = 200;
const FLOOD_LINES = 200;
const FLOOD_DRAW_MS = 1500;

/** Formats a time like a log line's timestamp, offset by `moved` nanoseconds. */
export function lineTime(time: string, moved = 0): string {
  const nanos = Number((/\.\d{3}(\d{1,6})/.exec(time)?.[1] ?? "").padEnd(6, "0")) + moved;
  const carried = Math.floor(nanos / 1e6);
  const rest = `${nanos - carried * 1e6}`.padStart(6, "0");
  return new Date(Date.parse(time) + carried).toISOString().replace("Z", `${rest}Z`);
}

export class LogWindow extends Store<LogState> {
  /** Whether the user has scrolled to the newest lines, so that the oldest can be dropped. */
  atEnd = true;
  private abort = new AbortController();
  private waiting: LogPage[] = [];

  constructor(private readonly route: string) {
    super({ lines: [], before: "", after: "", live: false, busy: true, warnings: [], error: "" });
  }

  /** Shows the last lines, and new ones until `pause`. */
  async follow(): Promise<void> {
    const signal = this.restart();
    this.atEnd = true;
    while (!signal.aborted) {
      let pages = 0;
      try {
        await follow<LogPage>(
          `${this.route}&follow=1`,
          (page) => (pages++ ? this.collect(page, signal) : this.begin(page)),
          signal,
        );
      } catch (error) {
        this.change({ error: messageOf(error), busy: false, live: false });
        if (error instanceof ApiError && error.status >= 400 && error.status < 500) return;
      }
      if (!signal.aborted && !this.atEnd) return this.pause();
      await sleep(RETRY_MS);
    }
  }

  /** Aborts all requests and keeps the loaded lines. */
  pause(): void {
    this.restart();
    const { after, lines } = this.value;
    this.change({ live: false, busy: false, after: after || (lines.at(-1)?.Time ?? "") });
  }

  /** Shows the lines around a time, which may have nanoseconds. */
  async jump(time: string): Promise<void> {
    const signal = this.restart();
    this.atEnd = false;
    this.change({ before: lineTime(time), after: lineTime(time, -1) });
    await this.extend("after");
    if (!signal.aborted && !this.value.error) await this.extend("before");
  }

  /** Fetches pages until it finds more lines or reaches the end of the logs. */
  async extend(direction: Direction): Promise<void> {
    const { signal } = this.abort;
    this.change({ busy: true, error: "" });
    try {
      for (let found = 0; !found && this.value[direction];) {
        const from = this.value[direction];
        const page = await get<LogPage>(`${this.route}&${direction}=${from}`, signal);
        if (from !== this.value[direction]) break; // new lines have moved this end of the window
        this.change({ [direction]: page.Next });
        this.add(page, direction);
        found = page.Lines.length;
      }
      this.change({ busy: false });
    } catch (error) {
      if (!signal.aborted) this.change({ error: messageOf(error), busy: false });
    }
  }

  private begin({ Lines, Next, Warnings }: LogPage): void {
    this.set({
      lines: Lines,
      before: Next,
      after: "",
      live: true,
      busy: false,
      warnings: Warnings,
      error: "",
    });
    if (!Lines.length) void this.extend("before");
  }

  /** Batches incoming pages, which can arrive faster than the browser renders them. */
  private collect(page: LogPage, signal: AbortSignal): void {
    if (signal.aborted || this.waiting.push(page) > 1) return;
    setTimeout(
      () => {
        if (signal.aborted) return;
        const pages = this.waiting.splice(0);
        this.addLive({ ...page, ...pages.at(-1), Lines: pages.flatMap(({ Lines }) => Lines) });
      },
      page.Lines.length > FLOOD_LINES ? FLOOD_DRAW_MS : DRAW_MS,
    );
  }

  private addLive(page: LogPage): void {
    this.change({ warnings: page.Warnings });
    if (!this.atEnd && this.value.lines.length + page.Lines.length > MAX_LINES) this.pause();
    else this.add(page, "after");
  }

  /** Adds lines at one end, and trims the other. Lines with the same timestamp are kept together. */
  private add(page: LogPage, direction: Direction): void {
    const warnings = [...new Set([...this.value.warnings, ...page.Warnings])];
    const lines = [...this.value.lines, ...page.Lines].sort(
      (a, b) => +(a.Time > b.Time) - +(a.Time < b.Time),
    );
    const edge = lines.at(direction === "after" ? -MAX_LINES - 1 : MAX_LINES)?.Time;
    if (!edge) return this.change({ lines, warnings });
    if (direction === "after")
      return this.change({ lines: lines.filter(({ Time }) => Time >= edge), before: edge, warnings });
    this.change({ lines: lines.filter(({ Time }) => Time <= edge), after: edge, warnings });
    this.pause();
  }

  private restart(): AbortSignal {
    this.abort.abort();
    this.waiting = [];
    this.abort = new AbortController();
    return this.abort.signal;
  }

  private change(fields: Partial<LogState>): void {
    this.set({ ...this.value, ...fields });
  }
}
