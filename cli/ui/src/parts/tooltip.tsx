import type { ComponentChildren } from "preact";

interface Props {
  /** The point that the tooltip describes, within a picture of the given width. */
  at: { x: number; y: number; width: number } | undefined;
  children: ComponentChildren;
}

/** Describes a part of a picture, to the eye and to screen readers. */
export function Tooltip({ at, children }: Props) {
  const side = at && (at.x > at.width / 2 ? { right: `${at.width - at.x}px` } : { left: `${at.x}px` });
  return (
    <div role="status">
      {at && (
        <div class="tooltip" style={{ top: `${at.y}px`, ...side }}>
          {children}
        </div>
      )}
    </div>
  );
}
