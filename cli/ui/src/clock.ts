import { signal } from "@preact/signals";

/** Whether the tab can be seen. A hidden tab makes no calls and holds no streams. */
export const visible = signal(!document.hidden);

/** The time in milliseconds, updated each second. */
export const now = signal(Date.now());

document.addEventListener("visibilitychange", () => {
  now.value = Date.now();
  visible.value = !document.hidden;
});
setInterval(() => {
  if (!document.hidden) now.value = Date.now();
}, 1000);
