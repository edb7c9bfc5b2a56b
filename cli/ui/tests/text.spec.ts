// Tests without a browser.

import { execFileSync } from "node:child_process";
import { expect, test } from "@playwright/test";
import { Lines, LineWriter, MAX_LINES } from "../src/logs/lines";
import { shellWords } from "../src/shell-words";

test("a shell splits a command into the words that it was made of", () => {
  const words = ["plain", "", "a b", "it's", "$(id)", "~", "=x", "{a,b}", "!!", "a\nb'\\", "\x1b[2J", "é\u202e1", "#"];
  const command = shellWords(words);
  expect(command).toMatch(/^[ -~é]*$/);
  const printed = execFileSync("bash", ["-c", `printf '%s\\0' ${command}`], { encoding: "utf8" });
  expect(printed.split("\0").slice(0, -1)).toEqual(words);
});

function linesOf(text: string, chunkBytes: number): Lines {
  const lines = new Lines();
  const writer = new LineWriter(lines, 0n, "stdout");
  const bytes = new TextEncoder().encode(text);
  for (let start = 0; start < bytes.length; start += chunkBytes)
    writer.write(bytes.subarray(start, start + chunkBytes));
  return lines;
}

test("a log reads the same however it is cut into messages", () => {
  const text = `größe\r\n\n\x1b[1;31mred\x1b[0m\n10%\r50%\r100%\n\x1b]8;;http://a\x07link\n${"x".repeat(4001)}\nopen`;
  for (const chunkBytes of [1, 7, 65_536]) {
    const texts = linesOf(text, chunkBytes).all.map((line) => line.text);
    expect(texts).toEqual(["größe", "", "red", "100%", "link", "x".repeat(4000), "x", "open"]);
  }
});

test("the oldest lines of a long log are dropped", () => {
  const { all, dropped } = linesOf(`${"x\n".repeat(3 * MAX_LINES)}last\n`, 65_536);
  expect(all.length).toBeLessThanOrEqual(MAX_LINES);
  expect(all.length + dropped).toBe(3 * MAX_LINES + 1);
  expect(all.at(-1)).toMatchObject({ text: "last", number: 3 * MAX_LINES + 1 });
});
