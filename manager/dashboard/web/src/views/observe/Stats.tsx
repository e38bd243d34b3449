// Live charts of `docker stats` for one container, updated every second.
import { useEffect, useState } from "preact/hooks";
import { path } from "@/api/client";
import { follow } from "@/api/socket";
import { bytes, messageOf, plural, sum } from "@/format";
import { Empty, Notice } from "@/ui";
import { Plot } from "./Plot";

interface Reading {
  read: string;
  cpu_stats: { cpu_usage: { total_usage: number }; online_cpus?: number };
  memory_stats: { usage?: number; limit?: number; stats?: Record<string, number> };
  pids_stats: { current?: number };
  networks?: Record<string, { rx_bytes: number; tx_bytes: number }>;
  blkio_stats: { io_service_bytes_recursive: { op: string; value: number }[] | null };
}

const SHOWN = 120;

const secondsOf = ({ read }: Reading) => Date.parse(read) / 1000;
const memoryOf = ({ memory_stats: { usage = 0, stats } }: Reading) =>
  Math.max(0, usage - (stats?.total_inactive_file ?? stats?.inactive_file ?? 0));

export default function Stats({ container }: { container: string }) {
  const [readings, setReadings] = useState<Reading[]>([]);
  const [end, setEnd] = useState("");
  const [round, setRound] = useState(0);
  useEffect(() => {
    const abort = new AbortController();
    const add = (reading: Reading) =>
      reading.memory_stats.limit && setReadings((old) => [...old, reading].slice(-SHOWN));
    setReadings([]);
    setEnd("");
    follow(path`/containers/${container}/stats`, add, abort.signal).then(
      () => abort.signal.aborted || setEnd("The container is not running."),
      (error) => setEnd(messageOf(error)),
    );
    return () => abort.abort();
  }, [container, round]);
  const last = readings.at(-1);
  return (
    <div class="column">
      {end && (
        <Notice>
          {end} <button onClick={() => setRound(round + 1)}>Try again</button>
        </Notice>
      )}
      {last ? <Plots readings={readings} last={last} /> : !end && <Empty>Measuring…</Empty>}
    </div>
  );
}

function Plots({ readings, last }: { readings: Reading[]; last: Reading }) {
  const slots = [...Array<undefined>(SHOWN - readings.length), ...readings];
  const first = secondsOf(readings[0] ?? last) - (SHOWN - readings.length);
  const times = slots.map((reading, index) => (reading ? secondsOf(reading) : first + index));
  const rate = (counter: (reading: Reading) => number) =>
    slots.map((now, index) => {
      const before = slots[index - 1];
      return now && before
        ? Math.max(0, counter(now) - counter(before)) / (secondsOf(now) - secondsOf(before))
        : null;
    });
  const cpu = rate(({ cpu_stats }) => cpu_stats.cpu_usage.total_usage / 1e9);
  const memory = slots.map((reading) => (reading ? memoryOf(reading) : null));
  const network = (key: "rx_bytes" | "tx_bytes") =>
    rate(({ networks = {} }) => sum(Object.values(networks), (counters) => counters[key]));
  const disk = (wanted: string) =>
    rate(({ blkio_stats }) =>
      sum(blkio_stats.io_service_bytes_recursive ?? [], ({ op, value }) => (op === wanted ? value : 0)),
    );
  return (
    <>
      <p class="muted">
        {plural(last.pids_stats.current ?? 0, "thread")}. Memory limit: {bytes(last.memory_stats.limit ?? 0)}.
      </p>
      <div class="grid">
        <Plot
          title="CPU"
          unit="cores"
          capacity={last.cpu_stats.online_cpus}
          times={times}
          lines={[["Used", "busy", cpu]]}
        />
        <Plot title="Memory" unit="bytes" times={times} lines={[["Used", "busy", memory]]} />
        <Plot
          title="Network"
          unit="traffic"
          times={times}
          lines={[
            ["In", "busy", network("rx_bytes")],
            ["Out", "warn", network("tx_bytes")],
          ]}
        />
        <Plot
          title="Disk"
          unit="traffic"
          times={times}
          lines={[
            ["Read", "busy", disk("read")],
            ["Written", "warn", disk("write")],
          ]}
        />
      </div>
    </>
  );
}
