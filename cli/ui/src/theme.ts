// Light or dark: as the system prefers, until you choose.

import { effect, signal } from "@preact/signals";

const KEY = "millgrid.theme";
const system = matchMedia("(prefers-color-scheme: dark)");

function wanted(): "light" | "dark" {
  const chosen = localStorage.getItem(KEY);
  if (chosen === "light" || chosen === "dark") return chosen;
  return system.matches ? "dark" : "light";
}

export const theme = signal(wanted());
system.addEventListener("change", () => (theme.value = wanted()));
addEventListener("storage", () => (theme.value = wanted()));
effect(() => void (document.documentElement.dataset.theme = theme.value));

export function toggleTheme(): void {
  const next = theme.value === "dark" ? "light" : "dark";
  // Going back to the system's theme follows the system again.
  if ((next === "dark") === system.matches) localStorage.removeItem(KEY);
  else localStorage.setItem(KEY, next);
  theme.value = next;
}

/** The value of a colour of `styles/theme.css`, for a canvas. */
export function colour(name: string): string {
  return getComputedStyle(document.documentElement).getPropertyValue(`--${name}`);
}
