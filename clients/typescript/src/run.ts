/** Runs the user's functions: until they have taken effect, or once as a part of a longer transaction. */

import { Attempt } from "./attempt.js";
import type { StepOptions } from "./client.js";
import { AlreadyCommittedError, OutcomeUnknownError } from "./errors.js";
import { alreadyCommitted, errorIn, invalid, isRetryable, unconfirmed, warn } from "./errors.js";
import type { Reply } from "./messages.js";
import { type RunOptions, onceOf, whole } from "./options.js";
import { type Result, loaded, resultOf, stored } from "./results.js";
import { Call, type Sidecar, ifRetryable } from "./sidecar.js";
import { readToken } from "./tokens.js";
import { Transaction } from "./transaction.js";

export type Work<T> = (transaction: Transaction) => T | Promise<T>;

/** How long `run` waits by default for a running attempt of its id, in milliseconds. */
const DUPLICATE_WAIT_MS = 1000;
/** A token of this length fits into a URL or a header. */
const TOKEN_CHARS = 6000;

/** A try that has not taken effect. `cause` is the error that allows a retry. */
class Failed {
  constructor(
    readonly error: unknown,
    readonly cause?: unknown,
  ) {}
}

/** The tries of one call of `run`. */
class Run<T> {
  readonly call: Call;
  readonly #hasId: boolean;
  #once;
  /** What the function has returned last. Without a caller's id, a replay is the commit of this run. */
  #returned?: { value: T; callbacks: Attempt["callbacks"] };
  /** The function's last error, which the sidecar has not confirmed. */
  #unconfirmed?: unknown;

  constructor(
    private readonly sidecar: Sidecar,
    private readonly work: Work<T>,
    options: RunOptions,
  ) {
    this.#hasId = options.id !== undefined;
    this.call = new Call(options, this.#hasId ? DUPLICATE_WAIT_MS : 0);
    this.#once = onceOf(options);
  }

  async tryOnce(): Promise<Result<T> | Failed> {
    const attempt = new Attempt(this.sidecar, this.call, this.#once);
    try {
      const begun = await attempt.begin();
      if (begun?.replayed) return await this.#done(begun, begun.id);
    } catch (error) {
      // The sidecar begins no attempt before it knows the outcome of the earlier ones.
      const cause = error instanceof OutcomeUnknownError ? error : ifRetryable(error);
      return new Failed((cause && this.#unconfirmed) ?? error, cause);
    }
    this.#unconfirmed = undefined;
    try {
      const value = await attempt.perform(() => this.work(new Transaction(attempt)));
      this.#returned = { value, callbacks: attempt.callbacks };
      const reply = await attempt.commit(this.#hasId ? stored(value) : undefined);
      return await this.#done(reply, attempt.once.id);
    } catch (error) {
      // A delayed copy of a commit must find its id used.
      if (attempt.once.isGenerated) this.#once = attempt.once;
      return this.#afterFailure(attempt, error);
    }
  }

  async #afterFailure(attempt: Attempt, error: unknown): Promise<Result<T> | Failed> {
    // The work may wrap the errors of its transaction, and other transactions may fail inside of it.
    const cause = attempt.failure?.error;
    // The next beginning finds the replay of the id.
    if (isRetryable(cause) || (this.#hasId && cause instanceof AlreadyCommittedError)) {
      await attempt.abort();
      return new Failed(error, cause);
    }
    const { id } = attempt.once;
    const reply = await attempt.confirm(this.#hasId);
    if (reply?.error) {
      const doubt = reply.replayed ? errorIn(reply, id, { cause: error }) : unconfirmed(reply, id, error);
      return new Failed((this.#unconfirmed = doubt), ifRetryable(doubt));
    }
    if (!this.#hasId || !reply?.replayed) return new Failed(error);
    // An older sidecar tells the result only to a beginning.
    return reply.result ? this.#done(reply, id) : new Failed(alreadyCommitted(id), true);
  }

  async #done(reply: Reply | undefined, id = ""): Promise<Result<T>> {
    if (this.#hasId && reply?.replayed) return replayOf(reply, id, this.call);
    await callBack(this.#returned?.callbacks ?? []);
    return resultOf({ value: this.#returned?.value as T }, id, false, this.call.commits, reply?.token);
  }
}

/** @internal */
export async function run<T>(sidecar: Sidecar, work: Work<T>, options: RunOptions): Promise<Result<T>> {
  const tries = new Run(sidecar, work, options);
  let cause: unknown;
  const tryOnce = async (): Promise<Result<T>> => {
    const outcome = await tries.tryOnce();
    if (!(outcome instanceof Failed)) return outcome;
    cause = outcome.cause;
    throw outcome.error;
  };
  return tries.call.retrying(tryOnce, () => cause);
}

/** @internal */
export function runStep<T>(
  sidecar: Sidecar,
  work: Work<T>,
  options: StepOptions,
): Promise<{ value: T; token: string }> {
  const charsMax = whole("tokenCharsMax", options.tokenCharsMax, 2000, 4 << 20) ?? TOKEN_CHARS;
  return runPart(sidecar, options, true, async (attempt) => {
    const value = await attempt.perform(() => work(new Transaction(attempt)));
    return { value, token: await attempt.handOn(charsMax) };
  });
}

/** @internal */
export function runLast<T>(sidecar: Sidecar, work: Work<T>, options: StepOptions): Promise<Result<T>> {
  return runPart(sidecar, options, false, async (attempt, call) => {
    const value = await attempt.perform(() => work(new Transaction(attempt)));
    const reply = await attempt.commit(stored(value));
    if (reply?.replayed) throw replayError(reply, attempt, call);
    await callBack(attempt.callbacks);
    return resultOf({ value }, attempt.once.id!, false, call.commits, reply?.token);
  });
}

/** Runs one function of a transaction. Its failure aborts the whole transaction, unless `abortOnError` is false. */
async function runPart<T>(
  sidecar: Sidecar,
  options: StepOptions,
  handsOn: boolean,
  action: (attempt: Attempt, call: Call) => Promise<T>,
): Promise<T> {
  const { id, scope, operation, fingerprint, rememberMs, after, keys, lock } = options;
  const tokens = options.tokens === undefined ? undefined : [options.tokens].flat().map(readToken);
  if (
    tokens &&
    [id, scope, operation, fingerprint, rememberMs, after, keys, lock].some((given) => given !== undefined)
  ) {
    throw invalid(
      "token",
      "only the first step takes an id, `after`, `keys` and `lock`; later functions take its token",
    );
  }
  const call = new Call({ ...options, traceparent: options.traceparent ?? tokens?.[0]?.traceparent });
  const attempt = new Attempt(sidecar, call, onceOf(options));
  [attempt.handsOn, attempt.keepsOpen] = [handsOn, options.abortOnError === false];
  try {
    const begun = await (tokens ? attempt.join(tokens) : call.retrying(() => attempt.begin()));
    if (begun?.replayed) throw replayError(begun, attempt, call);
  } catch (error) {
    await attempt.abort();
    throw error;
  }
  try {
    return await action(attempt, call);
  } catch (error) {
    // A token does not tell whether a caller has chosen the id.
    const reply = await (isRetryable(attempt.failure?.error) ? attempt.abort() : attempt.confirm(!!(id ?? tokens)));
    if (reply?.replayed && !reply.error) throw replayError(reply, attempt, call);
    // A parallel function may have failed for the same reason, and has then ended the attempt.
    const isGivenUp =
      reply?.error?.code === "ABORTED" && ["client", "settled_aborted"].includes(reply.error.reason ?? "");
    if (!reply?.error || isGivenUp || reply.error.code === "FORBIDDEN") throw error;
    throw unconfirmed(reply, attempt.once.id, error);
  }
}

function replayOf<T>(reply: Reply, id: string, call: Call): Result<T> {
  return resultOf(loaded<T>(reply.result), id, true, call.commits, reply.token);
}

function replayError(reply: Reply, { once: { id = "" } }: Attempt, call: Call): Error {
  return Object.assign(alreadyCommitted(id), reply.result && { result: replayOf(reply, id, call) });
}

/** The transaction has committed, so no error of a callback may reach the caller. */
async function callBack(callbacks: Attempt["callbacks"]): Promise<void> {
  for (const callback of callbacks) {
    try {
      await callback();
    } catch (cause) {
      warn(`a callback of onCommit has failed after the commit: ${(cause as Error | undefined)?.message}`, cause);
    }
  }
}
