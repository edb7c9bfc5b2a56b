/** Joins words into a command line that bash and zsh split into the same words. */
export function shellWords(words: readonly string[]): string {
  return words.map(quote).join(" ");
}

/** Control characters, and those that are invisible or reorder the text around them. */
const HIDDEN = /[\p{Cc}\p{Cf}\u2028\u2029]/u;

function quote(word: string): string {
  // zsh expands a word that starts with `=`.
  if (/^[\w@%+:,./-][\w@%+=:,./-]*$/.test(word)) return word;
  if (!HIDDEN.test(word)) return `'${word.replaceAll("'", "'\\''")}'`;
  // A terminal would act on a pasted control character, so it is written as an escape.
  const hex = (byte: number) => `\\x${byte.toString(16).padStart(2, "0")}`;
  const escape = (character: string) => Array.from(new TextEncoder().encode(character), hex).join("");
  return `$'${word.replace(/['\\]/g, "\\$&").replace(new RegExp(HIDDEN, "gu"), escape)}'`;
}
