/** What all requests share: the session, the repetition of a commit, and retries. */

import { randomUUID } from "node:crypto";
import { setTimeout as sleep } from "node:timers/promises";
import { ConflictError, InvalidRequestError, OutcomeUnknownError, errorIn, invalid, isRetryable } from "./errors.js";
import { type Reply, type Request, STATES, type Step, type StepResult } from "./messages.js";
import { type CallOptions, type RunOptions, whole } from "./options.js";
import { Session, readToken } from "./tokens.js";
import type { Transport } from "./transport.js";

/** The sidecar takes the steps of a request within 4 s, and ends a transaction within 10 s more. */
const [STEPS_WITHIN_MS, END_WITHIN_MS] = [5000, 10_000];
/** An id from the sidecar saves a look at the store for 30 s. */
const NEXT_ID_FOR_MS = 20_000;
/** The longest pause doubles from the first value to the second. After a conflict, the rival is done, so the third counts. */
const [FIRST_PAUSE_MS, PAUSE_MAX_MS, CONFLICT_PAUSE_MAX_MS] = [5, 2000, 200];
/** The codes that say how a commit has ended. Other codes refuse one copy of it, and say nothing about an earlier copy. */
const FINAL = new Set(["ABORTED", "CONFLICT", "ID_REUSED", "ALREADY_COMMITTED", "INVALID", "TOO_LARGE", "UNSUPPORTED"]);

/** One call of the user, with its retries. */
export class Call {
  /** The commits of `after`. */
  readonly commits: Buffer[] = [];
  readonly #until: number;
  #backoffMs = FIRST_PAUSE_MS;

  constructor(readonly options: RunOptions) {
    this.#until = performance.now() + (whole("deadlineMs", options.deadlineMs, 0, Infinity) ?? 30_000);
    for (const token of options.after === undefined ? [] : [options.after].flat().map(readToken)) {
      if (token.attempt) throw invalid("token", "this token names a running transaction: give it to step or join");
      this.commits.push(...token.commits);
    }
  }

  /** Waits until the next try may begin. Returns `false` if the time is over, or the signal has come. */
  async pause(after: unknown, until = this.#until): Promise<boolean> {
    // A random pause keeps calls apart that failed together.
    const ceilingMs = Math.min(this.#backoffMs, after instanceof ConflictError ? CONFLICT_PAUSE_MAX_MS : PAUSE_MAX_MS);
    const [pauseMs, { signal }] = [Math.random() * ceilingMs, this.options];
    this.#backoffMs *= 2;
    return performance.now() + pauseMs < until && sleep(pauseMs, true, { signal }).catch(() => false);
  }

  /** Runs `attempt` until it succeeds, or fails with an error that `mayPass` refuses. */
  async retrying<T>(attempt: () => Promise<T>, mayPass = isRetryable): Promise<T> {
    for (;;) {
      try {
        return await attempt();
      } catch (error) {
        if (!mayPass(error)) throw error;
        if (!(await this.pause(error))) this.fail(error);
      }
    }
  }

  /** Throws the reason of the signal if the signal has come, and otherwise `error`. */
  fail(error: unknown): never {
    throw this.options.signal?.aborted ? this.options.signal.reason : error;
  }

  /** A commit gets the time for one reply, even if the work has used up the deadline. */
  commitUntil(): number {
    return Math.max(this.#until, performance.now() + Math.min(this.options.deadlineMs ?? Infinity, END_WITHIN_MS));
  }
}

export class Sidecar {
  limits: Reply["limits"];
  readonly #session = new Session();
  #nextId?: { id: string; at: number };

  constructor(readonly transport: Transport) {}

  /** Sends a request that commits nothing. */
  async ask(request: Request, call: Call): Promise<Reply> {
    call.options.signal?.throwIfAborted();
    const reply = await this.#exchange(request, call);
    if (reply instanceof Error) return call.fail(reply);
    if (reply.error) throw errorIn(reply, request.once?.id);
    return reply;
  }

  /** Takes a step outside of a transaction. Each such step may be repeated, also if its outcome is not known. */
  async take(step: Step, options: CallOptions): Promise<StepResult> {
    const call = new Call(options);
    const mayPass = (error: unknown) => isRetryable(error) || (error as Reply["error"])?.code === "OUTCOME_UNKNOWN";
    return (await call.retrying(() => this.ask({ steps: [step] }, call), mayPass)).results?.[0] ?? {};
  }

  /** Sends a commit, and repeats it until a reply has the outcome. */
  async decide(request: Request, call: Call): Promise<Reply> {
    call.options.signal?.throwIfAborted();
    const [id, until] = [request.once?.id, call.commitUntil()];
    for (let isRepeated = false; ; isRepeated = true) {
      if (isRepeated && !request.begin) request = { ...request, commit: { ...request.commit, isRepeated } };
      const reply = await this.#exchange(request, call);
      if (!(reply instanceof Error || reply.error)) return reply;
      const cause = reply instanceof Error ? reply : errorIn(reply, id)!;
      const { code = "", reason } = cause as { code?: string; reason?: string };
      const isFinal = !(reply instanceof Error) && (STATES[reply.state ?? 0] === "aborted" || FINAL.has(code));
      const isUnknown = cause instanceof OutcomeUnknownError || cause instanceof RangeError || reason === "no_reply";
      if (isFinal || !(isUnknown || isRepeated)) throw cause;
      if (cause instanceof InvalidRequestError || !(await call.pause(cause, until))) {
        const why = `the outcome of the commit is not known: ${cause.message}`;
        throw Object.assign(new OutcomeUnknownError("OUTCOME_UNKNOWN", reason ?? "", why, { cause }), { id });
      }
    }
  }

  /** Makes an id for work without one, so that the client can ask for a lost reply. */
  newId(): string {
    const offered = this.#nextId;
    this.#nextId = undefined;
    if (offered && Date.now() - offered.at < NEXT_ID_FOR_MS) return offered.id;
    // A UUID of version 7 begins with the time.
    const time = Date.now().toString(16).padStart(12, "0");
    return `${time.slice(0, 8)}-${time.slice(8)}-7${randomUUID().slice(15)}`;
  }

  /** Returns the reply, or why there is none. */
  async #exchange(request: Request, { commits, options }: Call): Promise<Reply | Error> {
    const outbox = request.steps?.[0]?.receive ?? request.steps?.[0]?.declare;
    const waitMs = request.begin?.waitMs ?? request.steps?.[0]?.receive?.waitMs ?? 0;
    const withinMs = STEPS_WITHIN_MS + (request.commit || outbox ? END_WITHIN_MS : 0) + Math.min(waitMs, 60_000);
    request.wantsLimits = !this.limits || undefined;
    request.traceparent = options.traceparent;
    const catchesUp = !request.attempt || (request.fromNode && commits.length > 0);
    if (catchesUp) request.after = this.#session.commits().concat(commits);
    const reply = await this.transport.exchange(request, withinMs, options.signal).catch((error: Error) => error);
    if (reply instanceof Error) return reply;
    this.limits ??= reply.limits;
    if (reply.token) this.#session.add(reply.token);
    if (reply.nextId) this.#nextId = { id: reply.nextId, at: Date.now() };
    return reply;
  }
}
