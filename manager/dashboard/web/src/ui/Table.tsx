// A sortable table. Of a long one only the rows near the screen are drawn, each one line high.
import type { ComponentChildren } from "preact";
import { useLayoutEffect, useMemo, useRef, useState } from "preact/hooks";
import { compareNames } from "@/format";
import { Empty } from "./layout";

export interface Column<T> {
  title: string;
  cell: (row: T) => ComponentChildren;
  sort?: (row: T) => string | number;
  /** Left out on a phone. */
  minor?: boolean;
  /** Aligned to the right: numbers and buttons. */
  right?: boolean;
  width?: string;
}

interface TableProps<T> {
  label: string;
  rows: T[];
  columns: Column<T>[];
  rowKey: (row: T) => string;
  empty?: ComponentChildren;
}

const MOST_DRAWN_WHOLE = 150;
const ROW_PIXELS = 42; // as in table.css
const SPARE_ROWS = 12;
const STEP_ROWS = 6; // most frames of a scroll then draw nothing

export function Table<T>({ label, rows, columns, rowKey, empty }: TableProps<T>) {
  const [order, setOrder] = useState({ title: "", sign: 1 });
  const sorted = useMemo(
    () => sortRows(rows, columns.find(({ title }) => title === order.title)?.sort, order.sign),
    [rows, order],
  );
  const long = rows.length > MOST_DRAWN_WHOLE;
  const { body, first, end } = useVisibleRows(long, rows.length);
  if (!rows.length) return <Empty>{empty ?? "Nothing here."}</Empty>;
  const classOf = ({ minor, right }: Column<T>) => `${minor ? "minor" : ""} ${right ? "right" : ""}`;
  const gap = (count: number) =>
    count > 0 && <tr aria-hidden="true" style={{ height: `${count * ROW_PIXELS}px` }} />;
  const heading = (column: Column<T>) => {
    const { title, sort, width } = column;
    const sign = sort && order.title === title ? order.sign : 0;
    return (
      <th
        scope="col"
        class={classOf(column)}
        style={{ width }}
        aria-sort={sign ? (sign > 0 ? "ascending" : "descending") : undefined}
      >
        {sort ? (
          <button type="button" onClick={() => setOrder({ title, sign: -sign || 1 })}>
            {title}
          </button>
        ) : (
          title || <span class="unseen">Actions</span>
        )}
      </th>
    );
  };
  return (
    <div class="table">
      <table class={long ? "long" : ""} aria-label={label} aria-rowcount={rows.length + 1}>
        <thead>
          <tr aria-rowindex={1}>{columns.map(heading)}</tr>
        </thead>
        <tbody ref={body}>
          {gap(first)}
          {sorted.slice(first, end).map((row, index) => (
            <tr key={rowKey(row)} aria-rowindex={first + index + 2}>
              {columns.map((column) => (
                <td class={classOf(column)}>{column.cell(row)}</td>
              ))}
            </tr>
          ))}
          {gap(rows.length - end)}
        </tbody>
      </table>
    </div>
  );
}

function sortRows<T>(rows: T[], value: Column<T>["sort"], sign: number): T[] {
  if (!value) return rows;
  return rows.toSorted((one, other) => {
    const [a, b] = [value(one), value(other)];
    return sign * (typeof a === "number" && typeof b === "number" ? a - b : compareNames(`${a}`, `${b}`));
  });
}

function useVisibleRows(long: boolean, count: number) {
  const body = useRef<HTMLTableSectionElement>(null);
  const [above, setAbove] = useState(0);
  const [fitting, setFitting] = useState(0);
  useLayoutEffect(() => {
    if (!long) return;
    const measure = () => {
      const rows = -(body.current?.getBoundingClientRect().top ?? 0) / ROW_PIXELS;
      setAbove(Math.round(rows / STEP_ROWS) * STEP_ROWS);
      setFitting(Math.ceil(innerHeight / ROW_PIXELS));
    };
    const abort = new AbortController();
    // Capturing also catches the scrolling of a dialog.
    for (const event of ["scroll", "resize"])
      addEventListener(event, measure, { capture: true, signal: abort.signal });
    measure();
    return () => abort.abort();
  }, [long]);
  const drawn = long ? fitting + 2 * SPARE_ROWS : count;
  const first = Math.max(0, Math.min(above - SPARE_ROWS, count - drawn));
  return { body, first, end: Math.min(count, first + drawn) };
}
