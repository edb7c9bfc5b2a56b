// A choice of tasks, written as on the command line.

import { Empty } from "../../parts/placeholders";
import { parseId } from "../../route";

/** Parses `7`, `0-9,20` or `0-98:2`. Empty text means all tasks, and gives no ranges; invalid text gives undefined. */
export function parseIndexes(text: string): { first: bigint; last: bigint; step?: bigint }[] | undefined {
  const ranges = [];
  for (const part of text.split(/[\s,]+/).filter(Boolean)) {
    const [, from, to = from, by = "1"] = /^(\d+)(?:-(\d+)(?::(\d+))?)?$/.exec(part) ?? [];
    const [first, last, step] = [from, to, by].map(parseId);
    if (first === undefined || last === undefined || last < first || !step) return undefined;
    ranges.push({ first, last, step });
  }
  return ranges;
}

export function BadIndexes() {
  return (
    <Empty title="These are not task indexes" icon="search">
      <p>
        Use numbers and ascending ranges, such as <code>7</code> or <code>0-9,20</code>.
      </p>
    </Empty>
  );
}
