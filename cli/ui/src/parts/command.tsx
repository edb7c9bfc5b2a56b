import { useEffect, useState } from "preact/hooks";
import { hello } from "../grid/socket";
import { shellWords } from "../shell-words";
import { Icon } from "./icon";

/** A `millgrid` command for the dashboard's grid, ready to paste. */
export function Command({ words }: { words: string[] }) {
  return <Copyable text={shellWords(["millgrid", ...(hello.value?.flags ?? []), ...words])} />;
}

export function Copyable({ text }: { text: string }) {
  const [copied, setCopied] = useState(false);
  useEffect(() => {
    const timer = setTimeout(() => setCopied(false), 1500);
    return () => clearTimeout(timer);
  }, [copied]);
  const copy = () => void navigator.clipboard.writeText(text).then(() => setCopied(true));
  return (
    <div class="command">
      <code>{text}</code>
      <button type="button" class="plain" aria-label={copied ? "Copied" : "Copy"} title="Copy" onClick={copy}>
        <Icon name={copied ? "check" : "copy"} />
      </button>
    </div>
  );
}
