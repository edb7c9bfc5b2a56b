// A task's row of a sweep or table.

import { Facts } from "../../parts/layout";
import { parseRow } from "../../rows";

/** The row on one line. */
export function RowSummary({ row }: { row: string }) {
  return (
    <span class="row-summary cut" title={row}>
      {[...parseRow(row)].map(([name, value]) => (
        <span key={name}>
          <bdi class="muted">{name}</bdi> <bdi>{value}</bdi>{" "}
        </span>
      ))}
    </span>
  );
}

export function RowFacts({ row }: { row: string }) {
  return <Facts facts={[...parseRow(row)].map(([name, value]) => [name, <code>{value}</code>])} />;
}
