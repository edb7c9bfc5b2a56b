// A `millgrid dev` grid in a temporary directory, and dashboards for it.

import { type ChildProcessByStdio, execFile, spawn } from "node:child_process";
import { once } from "node:events";
import { mkdtempSync, rmSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { createInterface } from "node:readline";
import type { Readable, Writable } from "node:stream";
import { promisify } from "node:util";

const PROGRAM = process.env.MILLGRID_PROGRAM ?? "millgrid";

/** Runs `millgrid` with one identity. */
export class User {
  constructor(
    private readonly directory: string,
    readonly env: NodeJS.ProcessEnv,
  ) {}

  /** Returns the standard output. The first argument is split at spaces, and the others are passed as they are. */
  async run(words: string, ...more: string[]): Promise<string> {
    const options = { env: this.env, cwd: this.directory, maxBuffer: 2 ** 26 };
    const running = promisify(execFile)(PROGRAM, [...words.split(" "), ...more], options);
    running.child.stdin?.end();
    return (await running).stdout.trim();
  }

  /** Submits a shell script, and returns the job's id. */
  submit(options: string, script: string): Promise<string> {
    return this.run(`submit ${options} -- sh -c`, script);
  }

  async job(id: string) {
    return JSON.parse(await this.run(`show ${id} -o json`)) as {
      state: string;
      held: boolean;
      tasks: Record<string, number>;
    };
  }

  dashboard(...options: string[]): Dashboard {
    const words = ["ui", "--no-browser", "--quiet", ...(options.includes("--port") ? [] : ["--port", "0"]), ...options];
    return new Dashboard(spawn(PROGRAM, words, { env: this.env, stdio: ["pipe", "pipe", "inherit"] }));
  }
}

/** A running `millgrid ui`. */
export class Dashboard {
  private readonly lines: AsyncIterator<string, undefined>;
  private used = false;

  constructor(private readonly child: ChildProcessByStdio<Writable, Readable, null>) {
    this.lines = createInterface(child.stdout)[Symbol.asyncIterator]();
  }

  /** A link that has not been used. */
  async link(): Promise<string> {
    if (this.used) this.child.stdin.write("\n");
    this.used = true;
    const { value } = await this.lines.next();
    if (value === undefined) throw new Error("`millgrid ui` ended without printing a link");
    return value;
  }

  async stop(): Promise<void> {
    if (this.child.kill()) await once(this.child, "exit");
  }
}

export class Grid {
  readonly directory = mkdtempSync(join(tmpdir(), "grid-"));
  /** The user who started the grid. Their configuration and state are in the directory too. */
  readonly admin = new User(this.directory, {
    PATH: process.env.PATH,
    HOME: this.directory,
    TMPDIR: this.directory,
    AWS_EC2_METADATA_DISABLED: "true",
  });

  async start(options: string): Promise<void> {
    await this.admin.run(`dev --detach --timeout 2m ${options}`);
  }

  async user(name: string, role: string): Promise<User> {
    const exports = await this.admin.run(`dev env --user ${name} --role ${role}`);
    const variables = [...exports.matchAll(/^export (\w+)='?(.*?)'?$/gm)].map(
      ([, key = "", value]) => [key, value] as const,
    );
    return new User(this.directory, { ...this.admin.env, ...Object.fromEntries(variables) });
  }

  /** Writes a file into the grid's directory, and returns its path. */
  write(name: string, content = ""): string {
    writeFileSync(join(this.directory, name), content);
    return join(this.directory, name);
  }

  async stop(): Promise<void> {
    await this.admin.run("dev down --timeout 2m");
    rmSync(this.directory, { recursive: true });
  }
}
