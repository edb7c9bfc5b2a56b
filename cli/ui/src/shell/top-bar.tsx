import { useCaller } from "../grid/caller";
import { late } from "../grid/query";
import { connection, hello } from "../grid/socket";
import { Icon } from "../parts/icon";
import { href } from "../route";
import { theme, toggleTheme } from "../theme";
import { SECTIONS } from "./sections";
import { Shortcuts } from "./shortcuts";

function status(): [tone: string, text: string] {
  if (connection.value === "open") return late.value ? ["warning", "No answer"] : ["succeeded", "Connected"];
  if (connection.value === "connecting") return ["queued", "Connecting"];
  return ["failed", connection.value === "lost" ? "Disconnected" : "Signed out"];
}

export function TopBar({ section }: { section: string }) {
  const { info } = useCaller();
  const [tone, text] = status();
  const themeLabel = `Switch to the ${theme.value === "dark" ? "light" : "dark"} theme`;
  return (
    <header class="top-bar">
      <a class="brand" href={href([])}>
        <img src="/icon.svg" alt="" width={18} height={18} />
        Millgrid
      </a>
      <nav aria-label="Sections">
        {SECTIONS.map(({ path, title }) => (
          <a key={path} href={href([path])} aria-current={path === section ? "page" : undefined}>
            {title}
          </a>
        ))}
      </nav>
      <div class="controls">
        {hello.value?.read_only && <span class="label">Read-only</span>}
        <span class="identity muted">{[info?.name, hello.value?.context].filter(Boolean).join(" @ ")}</span>
        <span class={`status tone-${tone}`}>{text}</span>
        <Shortcuts />
        <button type="button" class="plain" aria-label={themeLabel} title={themeLabel} onClick={toggleTheme}>
          <Icon name={theme.value === "dark" ? "sun" : "moon"} />
        </button>
      </div>
    </header>
  );
}
