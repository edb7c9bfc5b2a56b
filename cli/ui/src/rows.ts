// The rows of a sweep: their values, filters, order, and what failed tasks share.

import { count, counted } from "./format";

const MAX_SHARED_VALUES = 2;
const COLLATOR = new Intl.Collator("en", { numeric: true });

export type Row = Map<string, string>;

/** Numbers keep their digits, which a double would round. */
export function parseRow(row: string): Row {
  const source = (_key: string, value: unknown, context?: { source?: string }) =>
    typeof value === "number" ? (context?.source ?? value) : value;
  const text = (cell: unknown) => (typeof cell === "string" ? cell : JSON.stringify(cell));
  if (!row) return new Map();
  try {
    const value: unknown = JSON.parse(row, source);
    if (typeof value !== "object" || value === null) return new Map([["line", String(value)]]);
    return new Map(Object.entries(value).map(([name, cell]) => [name, text(cell)]));
  } catch {
    return new Map([["row", row]]);
  }
}

const isNumber = (text: string) => /^[+-]?(\d+(\.\d*)?|\.\d+)(e[+-]?\d+)?$/i.test(text);

/** Numbers by value, then texts in natural order: `1e-3`, `0.1`, `s2`, `s10`. */
export function compareValues(one: string, other: string): number {
  // A seed may have more digits than a double.
  if (/^\d+$/.test(one) && /^\d+$/.test(other)) return COLLATOR.compare(one, other);
  if (isNumber(one) && isNumber(other)) return Number(one) - Number(other);
  return Number(isNumber(other)) - Number(isNumber(one)) || COLLATOR.compare(one, other);
}

/** Parses terms that must all hold, such as `lr<0.1 model!=big name="a b"`. A bare word may be part of any value. */
export function parseFilter(text: string): (row: Row) => boolean {
  const terms = text.matchAll(/(?:("[^"]*"|[^\s<>!=]+)\s*([<>!=]?=|[<>])\s*)?("[^"]*"|\S+)/g);
  const unquoted = (word: string) => word.replace(/^"(.*)"$/, "$1");
  const tests = [...terms].map(([, name = "", sign, wanted = ""]) => (row: Row) => {
    if (!sign) return [...row.values()].some((value) => value.toLowerCase().includes(unquoted(wanted).toLowerCase()));
    const value = row.get(unquoted(name));
    if (value === undefined) return sign === "!=";
    const order = compareValues(value, unquoted(wanted));
    const isEqual = isNumber(value) ? order === 0 : value === unquoted(wanted);
    if (sign === "!=") return !isEqual;
    return sign.includes(isEqual ? "=" : order < 0 ? "<" : ">");
  });
  return (row) => tests.every((test) => test(row));
}

/** The values that all these rows have, if there are several rows. */
export function commonValues([first = new Map<string, string>(), ...others]: Row[]): [string, string][] {
  return others.length > 0 ? [...first].filter(([name, value]) => others.every((row) => row.get(name) === value)) : [];
}

/** The values that set the failures apart, the most telling first, as `millgrid show` words them. */
export function sharedValues(failed: Row[], succeeded: Row[], counts: { failed: bigint; succeeded: bigint }) {
  const quoted = (word: string) => (/^[^\s<>!=]+$/.test(word) ? word : `"${word}"`);
  const among = succeeded.length < counts.succeeded ? ` among the first ${count(succeeded.length)} successes` : "";
  return commonValues(failed)
    .map(([name, value]) => ({ name, value, successes: succeeded.filter((row) => row.get(name) === value).length }))
    .filter(({ successes }) => successes < succeeded.length)
    .sort((one, other) => one.successes - other.successes)
    .slice(0, MAX_SHARED_VALUES)
    .map(({ name, value, successes }) => ({
      before: `${failed.length < counts.failed ? "The first" : "All"} ${count(failed.length)} failed tasks have `,
      term: `${quoted(name)}=${quoted(value)}`,
      after: `; ${successes > 0 ? counted(successes, "task") : "no task"} with it succeeded${among}.`,
    }));
}
