// Keyboard shortcuts, and the dialog that lists them.

import { useEffect, useState } from "preact/hooks";
import { hello } from "../grid/socket";
import { Dialog } from "../parts/dialog";
import { Icon } from "../parts/icon";
import { href, navigate } from "../route";
import { SECTIONS } from "./sections";

const KEYS: [keys: string[], action: string][] = [
  [["/"], "Search"],
  [["j", "k"], "Next and previous row"],
  [["Enter"], "Open the row"],
  [["x"], "Select the row"],
  [["a"], "Go to the actions for the selection"],
  ...SECTIONS.map(({ key, title }): [string[], string] => [["g", key], `Go to ${title}`]),
  [["?"], "Show this list"],
];

export function Shortcuts() {
  const [open, setOpen] = useState(false);
  useEffect(() => {
    let previous = "";
    const pressed = (event: KeyboardEvent) => {
      const typing = event.target instanceof Element && event.target.matches("select, input:not([type=checkbox])");
      if (typing || event.ctrlKey || event.metaKey || event.altKey || document.querySelector("dialog")) return;
      const section = previous === "g" && SECTIONS.find(({ key }) => key === event.key);
      previous = event.key;
      if (section) navigate(href([section.path]));
      else if (event.key === "?") setOpen(true);
      else if (!act(event.key)) return;
      event.preventDefault();
    };
    addEventListener("keydown", pressed);
    return () => removeEventListener("keydown", pressed);
  }, []);
  return (
    <>
      <button
        type="button"
        class="plain shortcuts-button"
        aria-label="Keyboard shortcuts"
        title="Keyboard shortcuts"
        onClick={() => setOpen(true)}
      >
        <Icon name="keyboard" />
      </button>
      {open && (
        <Dialog title="Keyboard shortcuts" onClose={() => setOpen(false)}>
          <dl class="facts">
            {KEYS.map(([keys, action]) => (
              <div key={action}>
                <dt>
                  {keys.map((key) => (
                    <kbd key={key}>{key}</kbd>
                  ))}
                </dt>
                <dd>{action}</dd>
              </div>
            ))}
          </dl>
          <p class="muted">
            Millgrid {hello.value?.version} · <a href="/licenses.txt">Licenses of the included libraries</a>
          </p>
        </Dialog>
      )}
    </>
  );
}

/** Whether the key has a meaning. */
function act(key: string): boolean {
  const row = document.activeElement?.closest("tr");
  if (key === "/") document.querySelector<HTMLElement>("input[type=search]")?.focus();
  else if (key === "x") row?.querySelector<HTMLElement>("input[type=checkbox]")?.click();
  else if (key === "a") document.querySelector<HTMLElement>(".selection-bar button")?.focus();
  else if (key === "j" || key === "k") {
    const links = [...document.querySelectorAll<HTMLElement>(".row-link")];
    const position = links.findIndex((link) => row?.contains(link));
    links[Math.max(position + (key === "j" ? 1 : -1), 0)]?.focus();
  } else return false;
  return true;
}
