// The frames that pages are made of.

import type { ComponentChildren } from "preact";
import { useEffect } from "preact/hooks";

interface HeaderProps {
  title: string;
  /** Links to the pages above this one. */
  trail?: [text: string, href: string][];
  marks?: ComponentChildren;
  children?: ComponentChildren;
}

/** The page's heading, which is also the tab's title. Children are the page's controls. */
export function PageHeader({ title, trail, marks, children }: HeaderProps) {
  useEffect(() => void (document.title = `${title} · Millgrid`), [title]);
  return (
    <div class="page-header">
      {trail && (
        <nav class="trail" aria-label="Breadcrumb">
          {trail.map(([text, href]) => (
            <a key={href} href={href}>
              {text}
            </a>
          ))}
        </nav>
      )}
      <h1 title={title}>{title}</h1>
      {marks}
      <div class="controls">{children}</div>
    </div>
  );
}

interface CardProps {
  title?: string;
  note?: ComponentChildren;
  controls?: ComponentChildren;
  /** The content reaches the edges, as a table does. */
  flush?: boolean;
  children: ComponentChildren;
}

export function Card({ title, note, controls, flush, children }: CardProps) {
  return (
    <section class="card">
      {title && (
        <div class="card-header">
          <h2>{title}</h2>
          {note && <span class="muted">{note}</span>}
          <div class="controls">{controls}</div>
        </div>
      )}
      <div class={flush ? "card-flush" : "card-body"}>{children}</div>
    </section>
  );
}

export type Fact = [name: string, value: ComponentChildren];

/** Names and values, as a list or side by side. A fact without a value is left out. */
export function Facts({ facts, inline }: { facts: Fact[]; inline?: boolean }) {
  return (
    <dl class={inline ? "facts-inline" : "facts"}>
      {facts
        .filter(([, value]) => value !== undefined && value !== false && value !== "")
        .map(([name, value]) => (
          <div key={name}>
            <dt>{name}</dt>
            <dd>{value}</dd>
          </div>
        ))}
    </dl>
  );
}

/** One large figure. */
export function Stat(props: { name: string; value: string; note?: string; children?: ComponentChildren }) {
  return (
    <div class="card stat">
      <div>
        <div class="muted">{props.name}</div>
        <div class="stat-value">
          {props.value} <span class="muted">{props.note}</span>
        </div>
      </div>
      {props.children}
    </div>
  );
}

export interface Choice {
  href: string;
  current: boolean;
  content: ComponentChildren;
}

/** Links of which one is current: the tabs of a page, or a small switch. */
export function Choices({ label, kind, choices }: { label: string; kind: "tabs" | "switch"; choices: Choice[] }) {
  return (
    <nav class={kind} aria-label={label}>
      {choices.map(({ href, current, content }, position) => (
        <a key={position} href={href} aria-current={current ? "true" : undefined}>
          {content}
        </a>
      ))}
    </nav>
  );
}
