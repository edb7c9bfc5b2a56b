import type { ComponentChildren } from "preact";
import { hrefWith, navigate, parameter } from "../route";
import { Icon } from "./icon";
import type { Selection } from "./selection";

export interface Column<T> {
  title: string;
  cell: (row: T) => ComponentChildren;
  /** `number` aligns right, `grow` takes spare width and cuts its text, and `optional` goes on a narrow screen. */
  class?: string;
  /** Makes the heading a link that sets the URL's `sort` to this key, or to `-KEY` for descending order. */
  sort?: string;
}

interface Props<T> {
  label: string;
  columns: (Column<T> | false)[];
  rows: T[];
  id: (row: T) => string;
  /** The target of a click on a row. For keyboards, one of its cells needs the same link with the class `row-link`. */
  href?: (row: T) => string;
  current?: (row: T) => boolean;
  selection?: Selection<T>;
}

export function Table<T>({ label, columns, rows, id, href, current, selection }: Props<T>) {
  const shown = columns.filter((column) => column !== false);
  const open = (row: T, { target }: MouseEvent) => {
    const onControl = target instanceof Element && target.closest("a, button, label");
    if (href && !onControl && getSelection()?.isCollapsed) navigate(href(row));
  };
  return (
    <div class="table-scroll" role="group" aria-label={label} tabIndex={0}>
      <table>
        <thead>
          <tr>
            {selection && (
              <th class="check">
                <label>
                  <span class="visually-hidden">Select all</span>
                  <input
                    type="checkbox"
                    checked={selection.rows.length === rows.length}
                    indeterminate={selection.rows.length > 0 && selection.rows.length < rows.length}
                    onChange={selection.toggleAll}
                  />
                </label>
              </th>
            )}
            {shown.map((column, position) => (
              <Heading key={position} column={column} />
            ))}
          </tr>
        </thead>
        <tbody>
          {rows.map((row) => (
            <tr
              key={id(row)}
              class={`${href ? "linked" : ""} ${selection?.has(row) || current?.(row) ? "selected" : ""}`}
              onClick={(event) => open(row, event)}
            >
              {selection && (
                <td class="check">
                  <label>
                    <input
                      type="checkbox"
                      aria-label={`Select ${id(row)}`}
                      checked={selection.has(row)}
                      onClick={({ shiftKey }) => selection.toggle(row, shiftKey)}
                    />
                  </label>
                </td>
              )}
              {shown.map((column, position) => (
                <td key={position} class={column.class}>
                  {column.cell(row)}
                </td>
              ))}
            </tr>
          ))}
        </tbody>
      </table>
    </div>
  );
}

function Heading<T>({ column: { title, sort, class: kind } }: { column: Column<T> }) {
  if (!sort) return <th class={kind}>{title}</th>;
  const order = parameter("sort") === sort ? "ascending" : parameter("sort") === `-${sort}` ? "descending" : undefined;
  const next = order ? { ascending: `-${sort}`, descending: undefined }[order] : sort;
  return (
    <th class={kind} aria-sort={order}>
      <a class="sort" href={hrefWith({ sort: next, page: undefined })} title={`Sort by ${title}`}>
        <span class="cut">{title}</span>
        {order && <Icon name={order === "ascending" ? "up" : "down"} />}
      </a>
    </th>
  );
}
