// The lines of a log. Only those in view are in the document.

import { elementScroll, observeElementOffset, observeElementRect, Virtualizer } from "@tanstack/virtual-core";
import { useCallback, useLayoutEffect, useRef, useState } from "preact/hooks";
import type { Line } from "./lines";

interface Props {
  lines: Line[];
  search: string;
  /** The line to show and mark. */
  current: Line | undefined;
  wrap: boolean;
  /** Whether each line names its task. */
  prefixed: boolean;
  /** Whether the list stays at its end. Scrolling up ends that, and scrolling to the end starts it. */
  following: boolean;
  onFollow: (following: boolean) => void;
}

const LINE_HEIGHT = 20;
const NODE_COLOURS = 4n;

export function LineList({ lines, search, current, wrap, prefixed, following, onFollow }: Props) {
  const scroller = useRef<HTMLDivElement>(null);
  const lastTop = useRef(0);
  const [, redraw] = useState({});
  const first = lines[0]?.number ?? 0;
  const options = {
    count: lines.length,
    getItemKey: useCallback((position: number) => first + position, [first]),
    getScrollElement: () => scroller.current,
    estimateSize: () => LINE_HEIGHT,
    overscan: 20,
    paddingStart: 8,
    paddingEnd: 8,
    scrollToFn: elementScroll,
    observeElementRect,
    observeElementOffset,
    onChange: () => redraw({}),
  };
  const [list] = useState(() => new Virtualizer<HTMLDivElement, HTMLDivElement>(options));
  list.setOptions(options);
  useLayoutEffect(() => list._didMount(), []);
  useLayoutEffect(() => {
    list._willUpdate();
    if (following && scroller.current) scroller.current.scrollTop = scroller.current.scrollHeight;
  });
  useLayoutEffect(() => {
    if (current) list.scrollToIndex(current.number - first, { align: "center" });
  }, [current]);

  const scrolled = ({ scrollTop, scrollHeight, clientHeight }: HTMLElement) => {
    const atEnd = scrollHeight - scrollTop - clientHeight < LINE_HEIGHT / 2;
    if (atEnd && !current) onFollow(true);
    else if (!atEnd && scrollTop < lastTop.current) onFollow(false);
    lastTop.current = scrollTop;
  };
  const items = list.getVirtualItems();
  const before = items[0]?.start ?? 0;
  return (
    <div
      ref={scroller}
      class={`log ${wrap ? "wrap" : ""}`}
      role="log"
      aria-live="off"
      aria-label="Log"
      tabIndex={0}
      onScroll={({ currentTarget }) => scrolled(currentTarget)}
    >
      <div class="log-lines" style={{ height: `${list.getTotalSize()}px`, paddingTop: `${before}px` }}>
        {items.map(({ index, key }) => {
          const line = lines[index];
          return (
            line && (
              <div
                key={key}
                ref={list.measureElement}
                data-index={index}
                data-number={line.number}
                class={`log-line ${line.kind} ${line === current ? "current" : ""}`}
              >
                {prefixed && <span class={`log-task node-${line.index % NODE_COLOURS}`}>{`${line.index}`}</span>}
                <span class="log-text">{marked(line.text, search)}</span>
              </div>
            )
          );
        })}
      </div>
    </div>
  );
}

/** Matches the text literally, in either case. */
export function searchPattern(search: string): RegExp {
  return new RegExp(`(${search.replace(/[\\^$.*+?()[\]{}|]/g, "\\$&")})`, "i");
}

function marked(text: string, search: string) {
  if (!search) return text;
  return text
    .split(searchPattern(search))
    .map((part, position) => (position % 2 ? <mark key={position}>{part}</mark> : part));
}
