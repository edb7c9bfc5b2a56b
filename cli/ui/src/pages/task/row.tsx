// A task's row of a sweep or table.

import { Facts } from "../../parts/layout";

/** The row's columns. Numbers keep their digits, which a double would round. */
function columns(row: string): [string, string][] {
  const source = (_key: string, value: unknown, context?: { source?: string }) =>
    typeof value === "number" ? (context?.source ?? value) : value;
  try {
    const value: unknown = JSON.parse(row, source);
    if (typeof value !== "object" || value === null) return [["line", String(value)]];
    return Object.entries(value).map(([name, cell]) => [name, typeof cell === "string" ? cell : JSON.stringify(cell)]);
  } catch {
    return row ? [["row", row]] : [];
  }
}

/** The row on one line. */
export function RowSummary({ row }: { row: string }) {
  return (
    <span class="row-summary cut" title={row}>
      {columns(row).map(([name, value]) => (
        <span key={name}>
          <bdi class="muted">{name}</bdi> <bdi>{value}</bdi>{" "}
        </span>
      ))}
    </span>
  );
}

export function RowFacts({ row }: { row: string }) {
  return <Facts facts={columns(row).map(([name, value]) => [name, <code>{value}</code>])} />;
}
