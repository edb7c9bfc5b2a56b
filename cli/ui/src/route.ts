// The view is a function of the URL's fragment, such as `#/jobs/42/tasks?state=failed`.

import { signal } from "@preact/signals";

export interface Route {
  path: string[];
  query: URLSearchParams;
}

/** Query parameters. Empty and undefined values are left out of the URL. */
export type Parameters = Record<string, string | number | bigint | undefined>;

export const route = signal(parse(location.hash));
addEventListener("hashchange", () => (route.value = parse(location.hash)));

function parse(hash: string): Route {
  const [path = "", ...query] = hash.replace(/^#/, "").split("?");
  return { path: path.split("/").filter(Boolean).map(decode), query: new URLSearchParams(query.join("?")) };
}

function decode(segment: string): string {
  try {
    return decodeURIComponent(segment);
  } catch {
    return segment;
  }
}

/** A link to a view. Every such link is made here, so none can leave the dashboard. */
export function href(path: (string | bigint)[], parameters: Parameters = {}): string {
  const pairs = Object.entries(parameters).map(([name, value]) => [name, String(value ?? "")]);
  const query = new URLSearchParams(pairs.filter(([, value]) => value !== "")).toString();
  return `#/${path.map((segment) => encodeURIComponent(String(segment))).join("/")}${query && "?"}${query}`;
}

export const jobHref = (id: bigint) => href(["jobs", id]);
export const taskHref = (id: bigint, index: bigint, parameters?: Parameters) =>
  href(["jobs", id, "tasks", index], parameters);

/** A link to the current view with some parameters changed. */
export function hrefWith(changes: Parameters): string {
  return href(route.value.path, { ...Object.fromEntries(route.value.query), ...changes });
}

/** A parameter of the current view; empty if it is absent. */
export function parameter(name: string): string {
  return route.value.query.get(name) ?? "";
}

/** Changes parameters without a new entry in the browser's history. */
export function replaceParameters(changes: Parameters): void {
  history.replaceState(null, "", hrefWith(changes));
  route.value = parse(location.hash);
}

export function navigate(target: string): void {
  location.hash = target;
}

/** Parses an unsigned 64-bit integer, such as a job's id. */
export function parseId(text: string | undefined): bigint | undefined {
  return text !== undefined && /^\d{1,20}$/.test(text) && BigInt(text) < 2n ** 64n ? BigInt(text) : undefined;
}
