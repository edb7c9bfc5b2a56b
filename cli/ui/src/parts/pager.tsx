import { PAGE_SIZE, type Page } from "../grid/lists";
import { hrefWith, parameter } from "../route";
import { Icon } from "./icon";

/** The page from which each page was reached. The grid's tokens only lead forward. */
const previous = new Map<string, string>();

/** Links to the pages around the one that the URL's `page` names. */
export function Pager({ next }: { next: string }) {
  const current = parameter("page");
  if (!current && !next) return null;
  return (
    <nav class="pager" aria-label="Pages">
      {current && (
        <a class="button" href={hrefWith({ page: previous.get(hrefWith({})) })}>
          <Icon name="left" />
          {previous.has(hrefWith({})) ? "Previous" : "First page"}
        </a>
      )}
      {next && (
        <a
          class="button"
          href={hrefWith({ page: next })}
          onClick={() => {
            previous.set(hrefWith({ page: next }), current);
            scrollTo(0, 0);
          }}
        >
          Next
          <Icon name="right" />
        </a>
      )}
    </nav>
  );
}

/** The current page of a list that is loaded as a whole. */
export function pageOf<T>(items: T[], size = PAGE_SIZE): Page<T> {
  const asked = Math.trunc(Number(parameter("page")));
  const start = asked > 0 && asked < items.length ? asked : 0;
  return { items: items.slice(start, start + size), next: start + size < items.length ? String(start + size) : "" };
}
