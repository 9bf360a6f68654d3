/** What the function of a later step writes beside its transaction. The step may prefer older versions. */

import { AsyncLocalStorage } from "node:async_hooks";
import type { Step } from "./messages.js";
import type { Sidecar } from "./sidecar.js";

/** The steps around the present code. The client's other work stays out: it would keep branches from agreeing. */
const around = new AsyncLocalStorage<SideCommits[]>();

/** @internal */
export class SideCommits {
  readonly #keys = new Set<string>();
  #isOver = false;

  constructor(private readonly sidecar: Sidecar) {}

  /** Tells the steps around the caller of a write. `own` belongs to the writing transaction. */
  static note(sidecar: Sidecar, { put, add, accumulate }: Step, own?: SideCommits): void {
    for (const commits of around.getStore() ?? []) {
      if (commits === own || commits.sidecar !== sidecar || commits.#isOver) continue;
      for (const change of put?.changes ?? [add ?? accumulate]) if (change?.key) commits.#keys.add(change.key);
    }
  }

  /** Runs the function of the step. */
  async collect<T>(work: () => T | Promise<T>): Promise<T> {
    try {
      return await around.run([...(around.getStore() ?? []), this], work);
    } finally {
      // A timer of the function keeps its context.
      this.#isOver = true;
      this.#keys.clear();
    }
  }

  /** Whether a read must be fresh. */
  concern({ get, scan }: Step): boolean {
    if (scan) return [...this.#keys].some((key) => key.startsWith(scan.prefix ?? ""));
    return get?.keys?.some((key) => this.#keys.has(key)) ?? false;
  }
}
