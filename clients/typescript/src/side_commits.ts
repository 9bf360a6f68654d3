/** What a client commits beside a running step. The step and the later ones must see that. */

import { AsyncLocalStorage } from "node:async_hooks";
import type { Request } from "./messages.js";
import { Session } from "./tokens.js";

/** The later steps without names around the present code. */
const around = new AsyncLocalStorage<SideCommits[]>();

/** @internal */
export class SideCommits {
  /** The client's session, or one that has only the commits of the step's function. */
  readonly #counted: Session;
  readonly #changesBefore: number;
  #isOver = false;

  constructor(
    private readonly ofClient: Session,
    { name, tokens }: { name?: string; tokens?: unknown[] },
  ) {
    // Programs of 0.6.0 rely on branches that pass over the commits of their client's other work.
    this.#counted = tokens && !name ? new Session() : ofClient;
    this.#changesBefore = this.#counted.changes;
  }

  /** Tells the steps around the caller of a commit that a client has made or found. */
  static note(session: Session, token: Buffer): void {
    for (const commits of around.getStore() ?? [])
      if (commits.ofClient === session && !commits.#isOver) commits.#counted.add(token);
  }

  /** Runs the function of the step. */
  async collect<T>(work: () => T | Promise<T>): Promise<T> {
    if (this.#counted === this.ofClient) return work();
    try {
      return await around.run([...(around.getStore() ?? []), this], work);
    } finally {
      // A timer of the function keeps its context.
      this.#isOver = true;
    }
  }

  /** `undefined` if the field would say nothing. */
  field(): Request["sideCommits"] {
    if (this.#counted.changes === this.#changesBefore) return undefined;
    return { session: this.#counted.recentOneByOne(), sessionTimes: this.#counted.times() };
  }
}
