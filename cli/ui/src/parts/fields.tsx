// Form controls for filters.

import { useEffect, useRef, useState } from "preact/hooks";
import { Icon } from "./icon";

const TYPING_PAUSE_MS = 200;
const MAX_SEARCH_LENGTH = 128;

interface SearchProps {
  label: string;
  value: string;
  onChange: (value: string) => void;
  onEnter?: (value: string, backwards: boolean) => void;
}

/** A search field that reports a change once you pause. The key `/` focuses it. */
export function Search({ label, value, onChange, onEnter }: SearchProps) {
  const [typed, setTyped] = useState(value);
  const timer = useRef(0);
  useEffect(() => setTyped(value), [value]);
  useEffect(() => () => clearTimeout(timer.current), []);
  return (
    <label class="search">
      <Icon name="search" />
      <input
        type="search"
        aria-label={label}
        placeholder={label}
        maxLength={MAX_SEARCH_LENGTH}
        spellcheck={false}
        value={typed}
        onInput={({ currentTarget: { value } }) => {
          setTyped(value);
          clearTimeout(timer.current);
          timer.current = window.setTimeout(() => onChange(value), TYPING_PAUSE_MS);
        }}
        onKeyDown={({ key, shiftKey, currentTarget }) => {
          if (key !== "Enter") return;
          clearTimeout(timer.current);
          onChange(currentTarget.value);
          onEnter?.(currentTarget.value, shiftKey);
        }}
      />
      <kbd aria-hidden="true">/</kbd>
    </label>
  );
}

interface SelectProps {
  label: string;
  value: string;
  options: [value: string, text: string][];
  onChange: (value: string) => void;
}

export function Select({ label, value, options, onChange }: SelectProps) {
  // A URL may name a value that is not on offer.
  const all = options.some(([known]) => known === value) ? options : [...options, [value, value]];
  return (
    <select aria-label={label} value={value} onChange={({ currentTarget }) => onChange(currentTarget.value)}>
      {all.map(([option, text]) => (
        <option key={option} value={option}>
          {text}
        </option>
      ))}
    </select>
  );
}

export function Toggle(props: { label: string; checked: boolean; onChange: (checked: boolean) => void }) {
  return (
    <label class="toggle">
      <input
        type="checkbox"
        checked={props.checked}
        onChange={({ currentTarget }) => props.onChange(currentTarget.checked)}
      />
      {props.label}
    </label>
  );
}
