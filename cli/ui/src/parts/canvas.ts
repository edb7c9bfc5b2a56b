// Hooks for pictures that fit their container.

import type { RefObject } from "preact";
import { useLayoutEffect, useRef, useState } from "preact/hooks";
import { theme } from "../theme";

/** A reference for an element, and its width in pixels; 0 until it is laid out. */
export function useWidth(): [RefObject<HTMLDivElement | null>, number] {
  const element = useRef<HTMLDivElement>(null);
  const [width, setWidth] = useState(0);
  useLayoutEffect(() => {
    const observer = new ResizeObserver(([entry]) => setWidth(Math.floor(entry?.contentRect.width ?? 0)));
    if (element.current) observer.observe(element.current);
    return () => observer.disconnect();
  }, []);
  return [element, width];
}

/** Browsers refuse a canvas with more pixels along one side. */
const MAX_SIDE = 16_384;

/** A reference for a canvas that `draw` paints, in CSS pixels, whenever its size, the theme or `picture` changes. */
export function useCanvas(
  width: number,
  height: number,
  picture: unknown,
  draw: (context: CanvasRenderingContext2D) => void,
): RefObject<HTMLCanvasElement | null> {
  const canvas = useRef<HTMLCanvasElement>(null);
  useLayoutEffect(() => {
    const context = canvas.current?.getContext("2d");
    if (!context || width <= 0) return;
    const scale = Math.min(devicePixelRatio, MAX_SIDE / height);
    Object.assign(context.canvas, { width: Math.round(width * scale), height: Math.round(height * scale) });
    Object.assign(context.canvas.style, { width: `${width}px`, height: `${height}px` });
    context.scale(scale, scale);
    draw(context);
  }, [width, height, picture, theme.value]);
  return canvas;
}
