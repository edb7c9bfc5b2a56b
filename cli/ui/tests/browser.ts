// Chromium, for the tests and the scripts.

import { existsSync } from "node:fs";
import { delimiter, join } from "node:path";
import type { BrowserContext, LaunchOptions, Page } from "@playwright/test";

/** The system's Chromium: `MILLGRID_TEST_CHROMIUM`, or else the one on the PATH. */
export function launchOptions(): LaunchOptions {
  const candidates = (process.env.PATH ?? "")
    .split(delimiter)
    .flatMap((directory) => ["chromium", "chromium-browser", "google-chrome"].map((name) => join(directory, name)));
  const executablePath = process.env.MILLGRID_TEST_CHROMIUM ?? candidates.find((path) => existsSync(path));
  if (!executablePath) throw new Error("Chromium is not on the PATH; install it, or set MILLGRID_TEST_CHROMIUM");
  // Chromium resolves no name but the loopback's, so nothing that it does in the background leaves the machine.
  const offline = "--host-resolver-rules=MAP * ~NOTFOUND, EXCLUDE 127.0.0.1, EXCLUDE localhost";
  return { executablePath, args: ["--disable-gpu", "--disable-quic", "--disable-sync", offline] };
}

/** If `MILLGRID_TEST_DIST` names a build of the page, uses it in place of the one in the program. */
export async function useNewerBuild(context: BrowserContext): Promise<void> {
  const dist = process.env.MILLGRID_TEST_DIST;
  if (!dist) return;
  for (const file of ["app.js", "app.css"]) {
    await context.route(`**/${file}`, (route) => route.fulfill({ path: join(dist, file) }));
  }
}

/** Waits until the page shows its heading and no placeholder for data that is still loading. */
export async function settled(page: Page): Promise<void> {
  await page.waitForFunction(() => document.querySelector("h1") && !document.querySelector("[aria-busy]"));
}

/** Goes to a view, such as `/jobs/1`, without loading the page again. */
export async function show(page: Page, view: string): Promise<void> {
  await page.evaluate(async (hash) => {
    location.hash = hash;
    await new Promise((resolve) => requestAnimationFrame(() => setTimeout(resolve)));
  }, view);
  await settled(page);
}
