import { capitalized, count } from "../format";
import { hrefWith, parameter } from "../route";
import type { State } from "../states";
import { Icon } from "./icon";
import { Choices } from "./layout";

/** Counts by state, each a link that filters the list below by the URL's `state`. */
export function StateTabs<S extends State>({ states, counts }: { states: readonly S[]; counts?: Record<S, bigint> }) {
  const chosen = parameter("state").split(",");
  const all = counts && states.reduce((sum, state) => sum + counts[state], 0n);
  const tab = (state: S | undefined, number: bigint | undefined) => ({
    href: hrefWith({ state, page: undefined }),
    current: chosen.includes(state ?? ""),
    content: (
      <>
        {state && (
          <span class={`ink tone-${number ? state : "queued"}`}>
            <Icon name={state} />
          </span>
        )}
        {capitalized(state ?? "all")}
        {number !== undefined && <span class="count">{count(number)}</span>}
      </>
    ),
  });
  const choices = [tab(undefined, all), ...states.map((state) => tab(state, counts?.[state]))];
  return <Choices label="States" kind="tabs" choices={choices} />;
}
