// Starts programs, and stops them when their test ends.

import assert from "node:assert/strict";
import { type ChildProcess, spawn } from "node:child_process";
import { once } from "node:events";
import { mkdtempSync, rmSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { eventually } from "./waiting.js";

/** A test, or anything else that runs cleanups at its end. */
export interface Scope {
  after(cleanUp: () => unknown): void;
}

export function setting(name: string): string {
  return process.env[name] ?? assert.fail(`${name} is not set: run protocol/typescript/check`);
}

const root = mkdtempSync(join(tmpdir(), "ringbolt-"));
process.on("exit", () => rmSync(root, { recursive: true, force: true }));

export function newDirectory(): string {
  return mkdtempSync(join(root, "test-"));
}

export class Program {
  stdout = "";
  stderr = "";
  readonly child: ChildProcess;
  readonly #closed: Promise<unknown>;

  constructor(scope: Scope, command: string, args: string[], cwd?: string) {
    // The caller's variables must not configure the program.
    const env = Object.fromEntries(
      Object.entries(process.env).filter(([name]) => !/^(RINGBOLT|NATS|NODE_TEST)_/.test(name)),
    );
    this.child = spawn(command, args, { cwd, env, stdio: ["ignore", "pipe", "pipe"] });
    this.child.stdout?.setEncoding("utf8").on("data", (text: string) => (this.stdout += text));
    this.child.stderr?.setEncoding("utf8").on("data", (text: string) => (this.stderr += text));
    this.#closed = once(this.child, "close");
    scope.after(() => this.kill());
  }

  get hasEnded(): boolean {
    return this.child.exitCode !== null || this.child.signalCode !== null;
  }

  async kill(): Promise<void> {
    this.child.kill("SIGKILL");
    await eventually(() => this.hasEnded);
  }

  /** Waits for an exit with status 0. */
  async output(): Promise<string> {
    await this.#closed;
    assert.equal(this.child.exitCode, 0, `${this.child.spawnargs.join(" ")}\n${this.stdout}${this.stderr}`);
    return this.stdout;
  }
}
