/** Runs the user's functions: until they have taken effect, or once as a part of a longer transaction. */

import { AsyncLocalStorage } from "node:async_hooks";
import { Attempt, type ChainStep } from "./attempt.ts";
import type { FinishOptions, StepOptions } from "./client.ts";
import { AftError, AlreadyCommittedError, OutcomeUnknownError } from "./errors.ts";
import { alreadyCommitted, errorIn, invalid, invalidToken, isRetryable, unconfirmed, warn } from "./errors.ts";
import type { Reply } from "./messages.ts";
import { type RunOptions, onceOf, whole } from "./options.ts";
import { type Result, loaded, resultOf, stored } from "./results.ts";
import { Call, type Sidecar, ifRetryable } from "./sidecar.ts";
import { readTokensOfStep } from "./tokens.ts";
import { Transaction } from "./transaction.ts";

export type Work<T> = (transaction: Transaction) => T | Promise<T>;
type Stepped<T> = { value: T; token: string };

/** How long `run` waits by default for a running attempt of its id, in milliseconds. */
const DUPLICATE_WAIT_MS = 1000;
/** A hundred tokens of this length fit into a payload of Step Functions. */
const TOKEN_CHARS = 2000;

/** A try that has not taken effect. `cause` is the error that allows a retry. */
class Failed {
  readonly error: unknown;
  readonly cause?: unknown;

  constructor(error: unknown, cause?: unknown) {
    this.error = error;
    this.cause = cause;
  }
}

/** After such an error, only a new try of the whole chain can commit. */
const spendsTokens = (error: unknown): boolean => error instanceof AftError && !!error.spendsTokens;

/** The steps of this process that have no token yet. */
const runningSteps = new Set<ChainStep>();
/** The step whose function has made the present call. */
const enclosingStep = new AsyncLocalStorage<ChainStep>();

/** The tries of one call of `run` or `finish`. */
class Run<T> {
  readonly call: Call;
  readonly #hasId: boolean;
  #once;
  /** What the function has returned last. Without a caller's id, a replay is the commit of this run. */
  #returned?: { value: T; callbacks: Attempt["callbacks"] };
  /** The function's last error, which the sidecar has not confirmed. */
  #unconfirmed?: unknown;
  private readonly sidecar: Sidecar;
  private readonly work: Work<T>;
  private readonly lastStep?: ChainStep;

  constructor(sidecar: Sidecar, work: Work<T>, options: RunOptions, lastStep?: ChainStep) {
    this.sidecar = sidecar;
    this.work = work;
    this.lastStep = lastStep;
    this.#hasId = options.id !== undefined || lastStep !== undefined;
    this.call = lastStep ? callOfStep(options, lastStep) : new Call(options, this.#hasId ? DUPLICATE_WAIT_MS : 0);
    this.#once = onceOf(options);
  }

  async tryOnce(): Promise<Result<T> | Failed> {
    const attempt = new Attempt(this.sidecar, this.call, this.#once, this.lastStep);
    try {
      const begun = await attempt.begin();
      if (begun?.replayed) return await this.#done(begun, begun.id);
    } catch (error) {
      // The sidecar begins no attempt before it knows the outcome of the earlier ones.
      const cause = error instanceof OutcomeUnknownError ? error : ifRetryable(error);
      if (spendsTokens(error)) return new Failed(error);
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
      const context = { cause: error, isNamed: this.call.isNamed };
      const doubt = reply.replayed ? errorIn(reply, id, context) : unconfirmed(reply, id, context);
      return new Failed((this.#unconfirmed = doubt), ifRetryable(doubt));
    }
    if (!this.#hasId || !reply?.replayed) return new Failed(error);
    return this.#done(reply, id);
  }

  async #done(reply: Reply | undefined, id = ""): Promise<Result<T>> {
    if (this.#hasId && reply?.replayed) return replayOf(reply, id, this.call);
    await callBack(this.#returned?.callbacks ?? []);
    return resultOf({ value: this.#returned?.value as T }, id, false, this.call.commits, reply?.token);
  }
}

/** @internal */
export async function run<T>(sidecar: Sidecar, work: Work<T>, options: RunOptions): Promise<Result<T>> {
  return untilDone(new Run(sidecar, work, options));
}

/** @internal */
export function finish<T>(
  sidecar: Sidecar,
  texts: string | readonly string[],
  work: Work<T>,
  options: FinishOptions,
): Promise<Result<T>> {
  const name = options.name === undefined ? work.name || "finish" : checkedName(options.name);
  const tokens = readTokensOfStep(texts);
  checkRunningSteps(tokens[0]?.attempt);
  return untilDone(new Run(sidecar, work, options, { name, tokens, handsOn: false }));
}

/** No token has the writes of a step that has not ended, so `finish` would commit without them. */
function checkRunningSteps(attempt: string | undefined): void {
  const steps = [...runningSteps].filter((step) => step.tokens?.[0]?.attempt === attempt);
  const enclosing = steps.find((step) => step === enclosingStep.getStore());
  if (enclosing) {
    const why = `finish would commit without the step ${JSON.stringify(enclosing.name)}, so it has not run`;
    throw invalid("ended", `${why}: call it after that step, with that step's token`);
  }
  // Any other run may be a slow one that a retry has replaced, and must not hold up the commit.
  for (const { name } of steps) {
    warn(`finish commits without a run of the step ${JSON.stringify(name)}, which has not ended: await its token`);
  }
}

function untilDone<T>(tries: Run<T>): Promise<Result<T>> {
  let cause: unknown;
  const tryOnce = async (): Promise<Result<T>> => {
    const outcome = await tries.tryOnce();
    if (!(outcome instanceof Failed)) return outcome;
    cause = spendsTokens(outcome.cause) ? undefined : outcome.cause;
    throw outcome.error;
  };
  return tries.call.retrying(tryOnce, () => cause);
}

/** @internal */
export function runStep<T>(sidecar: Sidecar, work: Work<T>, options: StepOptions): Promise<Stepped<T>> {
  const step = chainStepOf(options);
  if (step.tokens) runningSteps.add(step);
  const stepped = enclosingStep.run(step, () => runOnce(sidecar, work, options, step));
  return stepped.finally(() => runningSteps.delete(step));
}

function checkedName(name: unknown): string {
  if (typeof name === "string" && name) return name;
  throw invalid("name", "a step needs the option name, as a text that is not empty");
}

function chainStepOf(options: StepOptions): ChainStep {
  const name = checkedName(options.name);
  const tokens = options.tokens === undefined ? undefined : readTokensOfStep(options.tokens);
  // After a lost token, a new transaction would commit only the rest of the chain.
  if (!tokens && options.id === undefined) {
    throw invalidToken(`the step ${name} needs the tokens of the steps before it, or an id as the first step`);
  }
  const { id, scope, operation, fingerprint, rememberMs, after, keys, lock } = options;
  const ofFirstStep = [id, scope, operation, fingerprint, rememberMs, after, keys, lock];
  if (tokens && ofFirstStep.some((given) => given !== undefined)) {
    throw invalid(
      "token",
      "only the first step takes an id, `after`, `keys` and `lock`; later functions take its token",
    );
  }
  return { name, tokens, handsOn: true };
}

function callOfStep(options: RunOptions, { tokens = [] }: ChainStep): Call {
  const call = new Call({ ...options, traceparent: options.traceparent ?? tokens[0]?.traceparent });
  call.isNamed = true;
  for (const { commits } of tokens) call.commits.push(...commits);
  return call;
}

/** Runs one function of a chain, once. */
async function runOnce<T>(sidecar: Sidecar, work: Work<T>, options: StepOptions, step: ChainStep): Promise<Stepped<T>> {
  const charsMax = whole("tokenCharsMax", options.tokenCharsMax, 2000, 4 << 20) ?? TOKEN_CHARS;
  const { tokens } = step;
  const call = callOfStep(options, step);
  const attempt = new Attempt(sidecar, call, onceOf(options), step);
  try {
    const begun = await (tokens ? attempt.begin() : call.retrying(() => attempt.begin()));
    if (begun?.replayed) throw replayError(begun, attempt, call);
  } catch (error) {
    await attempt.abort();
    throw error;
  }
  try {
    const value = await attempt.perform(() => work(new Transaction(attempt)));
    return { value, token: await attempt.handOn(charsMax) };
  } catch (error) {
    const reply = await (isRetryable(attempt.failure?.error) ? attempt.abort() : attempt.confirm(true));
    if (reply?.replayed && !reply.error) throw replayError(reply, attempt, call);
    // A parallel function may have failed for the same reason, and has then ended the attempt. So does "sold out".
    const isGivenUp =
      reply?.error?.reason === "out_of_range" ||
      (reply?.error?.code === "ABORTED" && ["client", "settled_aborted"].includes(reply.error.reason ?? ""));
    if (!reply?.error || isGivenUp || reply.error.code === "FORBIDDEN") throw error;
    throw unconfirmed(reply, attempt.once.id, { cause: error, isNamed: call.isNamed });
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
