import { useRef, useState } from "preact/hooks";

export interface Selection<T> {
  /** The selected rows. Only rows that are on the page count, so an action never touches one that you can't see. */
  rows: T[];
  has: (row: T) => boolean;
  /** With `extend`, also the rows between this one and the one that was toggled last. */
  toggle: (row: T, extend: boolean) => void;
  toggleAll: () => void;
  clear: () => void;
}

export function useSelection<T>(all: T[], id: (row: T) => string): Selection<T> {
  const [ids, setIds] = useState<ReadonlySet<string>>(new Set());
  const last = useRef("");
  const has = (row: T) => ids.has(id(row));
  const rows = all.filter(has);
  return {
    rows,
    has,
    toggle(row, extend) {
      const here = all.indexOf(row);
      const other = extend ? all.findIndex((candidate) => id(candidate) === last.current) : -1;
      const changed = other < 0 ? [row] : all.slice(Math.min(here, other), Math.max(here, other) + 1);
      const next = has(row) ? rows.filter((kept) => !changed.includes(kept)) : [...rows, ...changed];
      last.current = id(row);
      setIds(new Set(next.map(id)));
    },
    toggleAll: () => setIds(new Set(rows.length > 0 ? [] : all.map(id))),
    clear: () => setIds(new Set()),
  };
}
