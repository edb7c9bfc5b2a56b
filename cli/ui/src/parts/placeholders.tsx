// What stands in place of data: loading, empty, denied and failed.

import type { ComponentChildren } from "preact";
import { Code, type GridError } from "../grid/errors";
import type { Answer } from "../grid/query";
import { Icon, type IconName } from "./icon";

export function Empty(props: { title: string; icon?: IconName; children?: ComponentChildren }) {
  return (
    <div class="empty">
      <Icon name={props.icon ?? "empty"} />
      <strong>{props.title}</strong>
      {props.children}
    </div>
  );
}

export function Loading() {
  return (
    <div class="skeleton" role="status" aria-label="Loading" aria-busy="true">
      <span />
      <span />
      <span />
    </div>
  );
}

/** A message of the grid, whose `quoted` parts are commands and names. It keeps its case: it may begin with a path. */
export function Sentence({ text }: { text: string }) {
  const parts = text.split("`");
  return <>{parts.map((part, position) => (position % 2 ? <code key={position}>{part}</code> : part))}</>;
}

function heading(error: GridError): [string, IconName] {
  if (error.code === Code.permissionDenied) return ["Access denied", "lock"];
  if (error.code === Code.unauthenticated) return ["The grid doesn't accept your certificate", "lock"];
  if (error.code === Code.notFound) return ["Not found", "search"];
  return [error.transient ? "The grid is not answering" : "This could not be loaded", "warning"];
}

export function Problem({ error }: { error: GridError }) {
  const [title, icon] = heading(error);
  return (
    <div class="problem">
      <Empty title={title} icon={icon}>
        {[error.message, error.hint].filter(Boolean).map((text) => (
          <p key={text}>
            <Sentence text={text} />
          </p>
        ))}
      </Empty>
    </div>
  );
}

/** Renders an answer's data once it is there. */
export function Loaded<T>({ answer, children }: { answer: Answer<T>; children: (data: T) => ComponentChildren }) {
  if (answer.data !== undefined) return <>{children(answer.data)}</>;
  return answer.error ? <Problem error={answer.error} /> : <Loading />;
}

/** Says what a picture or a list leaves out. */
export function Omission({ children }: { children: ComponentChildren }) {
  return (
    <p class="omission">
      <Icon name="info" />
      <span>{children}</span>
    </p>
  );
}
