// Reads that repeat while they are on the screen. Components that ask the same question share one answer.

import type { DescMessage, DescMethodUnary, MessageInitShape, MessageShape } from "@bufbuild/protobuf";
import { computed, signal } from "@preact/signals";
import { useLayoutEffect, useMemo, useRef } from "preact/hooks";
import { now } from "../clock";
import { call, encode } from "./calls";
import { GridError } from "./errors";
import { active } from "./socket";

/** Neither field is set while the first answer is under way. */
export interface Answer<T> {
  data?: T;
  error?: GridError;
}

export interface Options {
  /** The pause between two reads, in seconds. */
  every?: number;
  /** While a changed question is under way, return the answer to the previous one. */
  keep?: boolean;
}

/** A slow answer lengthens the pause by this factor, so that open tabs ask less of a busy grid. */
const SLOWDOWN = 10;
const MAX_SLOWDOWN_MS = 15_000;
const RETRY_MS = 2000;
const LATE_MS = 6000;
/** Data that is read less often than this is not expected to be current. */
const LIVE_MS = 10_000;
/** Answers that are no longer shown are kept, so that going back shows a page at once. */
const MAX_QUERIES = 100;

const queries = new Map<string, Query<unknown>>();
/** The time since which each read has been waiting for an answer. */
const waiting = signal(new Map<Query<unknown>, number>());

/** Whether the page shows old data, because the grid doesn't answer. */
export const late = computed(() => [...waiting.value.values()].some((since) => now.value - since > LATE_MS));

class Query<T> {
  readonly answer = signal<Answer<T>>({});
  users = 0;
  everyMs = 0;
  private timer?: number;
  private running?: AbortController;

  constructor(private readonly load: (signal: AbortSignal) => Promise<T>) {}

  /** Drops the read that is under way, and starts another if anyone is looking. */
  restart(): void {
    clearTimeout(this.timer);
    this.running?.abort();
    this.setWaiting(false);
    if (this.users > 0 && active.peek()) void this.read();
  }

  private async read(): Promise<void> {
    const { signal } = (this.running = new AbortController());
    const start = performance.now();
    this.setWaiting(this.everyMs <= LIVE_MS);
    const answer: Answer<T> = await this.load(signal).then(
      (data) => ({ data }),
      (error: unknown) => ({ error: GridError.from(error) }),
    );
    if (signal.aborted) return;
    let pause = Math.max(this.everyMs, Math.min((performance.now() - start) * SLOWDOWN, MAX_SLOWDOWN_MS));
    if (answer.error?.transient) {
      // Old data is more useful than an error, and `late` says that it is old.
      if (this.answer.peek().data === undefined) this.answer.value = answer;
      pause = RETRY_MS;
    } else {
      this.setWaiting(false);
      this.answer.value = answer;
    }
    this.timer = window.setTimeout(() => void this.read(), pause);
  }

  private setWaiting(isWaiting: boolean): void {
    const next = new Map(waiting.peek());
    if (!isWaiting) next.delete(this);
    else if (!next.has(this)) next.set(this, Date.now());
    waiting.value = next;
  }
}

/** Reads everything on the screen again, for example after a change. */
export function refresh(): void {
  for (const query of queries.values()) query.restart();
}

active.subscribe(refresh);

function find<T>(key: string, load: (signal: AbortSignal) => Promise<T>): Query<T> {
  const query = (queries.get(key) as Query<T> | undefined) ?? new Query(load);
  queries.delete(key);
  queries.set(key, query);
  for (const [oldKey, old] of queries) {
    if (queries.size > MAX_QUERIES && old.users === 0 && old !== query) queries.delete(oldKey);
  }
  return query;
}

/** Repeats `load`, which must depend on nothing but `key`. Without a key, nothing is read. */
export function useLoad<T>(
  key: string | undefined,
  load: (signal: AbortSignal) => Promise<T>,
  { every = 3, keep = false }: Options = {},
): Answer<T> {
  const query = useMemo(() => (key === undefined ? undefined : find(key, load)), [key]);
  if (query) query.everyMs = every * 1000;
  useLayoutEffect(() => {
    if (query && ++query.users === 1) query.restart();
    return () => {
      if (query && --query.users === 0) query.restart();
    };
  }, [query]);

  const previous = useRef<Answer<T>>({});
  const answer = query?.answer.value ?? {};
  if (!keep || !query || answer.data !== undefined || answer.error) previous.current = answer;
  return previous.current;
}

export function keyOf<I extends DescMessage>(method: { name: string; input: I }, request: MessageInitShape<I>): string {
  return `${method.name} ${encode(method.input, request).join()}`;
}

/** Repeats one call. Without a request, nothing is read. */
export function useQuery<I extends DescMessage, O extends DescMessage>(
  method: DescMethodUnary<I, O>,
  request: MessageInitShape<I> | undefined,
  options?: Options,
): Answer<MessageShape<O>> {
  const load = (signal: AbortSignal) => call(method, request as MessageInitShape<I>, signal);
  return useLoad(request && keyOf(method, request), load, options);
}
