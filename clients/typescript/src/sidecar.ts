/** What all requests share: the session, the repetition of a commit, and retries. */

import { randomUUID } from "node:crypto";
import { setTimeout as sleep } from "node:timers/promises";
import { AftError, ConflictError, InvalidRequestError, OutcomeUnknownError } from "./errors.js";
import { errorIn, invalid, isRetryable, unsupported } from "./errors.js";
import { type Reply, type Request, STATES, type Step, type StepResult } from "./messages.js";
import { type ReadOptions, type RunOptions, whole } from "./options.js";
import { Session, readToken } from "./tokens.js";
import type { Transport } from "./transport.js";

/** The sidecar takes the steps of a request within 4 s, and ends a transaction within 10 s more. */
const [STEPS_WITHIN_MS, END_WITHIN_MS] = [5000, 10_000];
/** An id from the sidecar saves a look at the store for 30 s. */
const NEXT_ID_FOR_MS = 20_000;
/**
 * The pauses after a failure without the sidecar's advice. The longest pause doubles from the first value to the second.
 * After a conflict, the rival is done, so the third counts.
 */
const [FIRST_PAUSE_MS, PAUSE_MAX_MS, CONFLICT_PAUSE_MAX_MS] = [5, 2000, 200];
/** The codes that say how a commit has ended. Other codes refuse one copy of it, and say nothing about an earlier copy. */
const FINAL = new Set(["ABORTED", "CONFLICT", "ID_REUSED", "ALREADY_COMMITTED", "INVALID", "TOO_LARGE", "UNSUPPORTED"]);

/** A UUID of version 7 tells its age. */
const hasAge = (id = ""): boolean => id[14] === "7";
const adviceIn = (error: unknown) => (error instanceof AftError ? error.advice : undefined);
export const ifRetryable = (error: unknown): unknown => (isRetryable(error) ? error : undefined);

/** One call of the user, with its retries. */
export class Call {
  /** The commits of `after`. */
  readonly commits: Buffer[] = [];
  /** The number of failed tries. The sidecar's advice depends on it. */
  tries = 0;
  /** How long the next beginning waits for a running attempt of the id, in milliseconds. */
  waitMs: number;
  readonly #until: number;
  #backoffMs = FIRST_PAUSE_MS;

  constructor(
    readonly options: RunOptions,
    defaultWaitMs = 0,
  ) {
    this.#until = performance.now() + (whole("deadlineMs", options.deadlineMs, 0, Infinity) ?? 30_000);
    this.waitMs = whole("waitMs", options.waitMs) ?? this.#leavingTime(defaultWaitMs);
    for (const token of options.after === undefined ? [] : [options.after].flat().map(readToken)) {
      if (token.attempt) throw invalid("token", "this token names a running transaction: give it to step or join");
      this.commits.push(...token.commits);
    }
  }

  /** Waits until the next try may begin. Returns `false` if the time is over, or the signal has come. */
  async pause(after: unknown, until = this.#until): Promise<boolean> {
    // A random pause keeps calls apart that failed together.
    const ceilingMs = Math.min(this.#backoffMs, after instanceof ConflictError ? CONFLICT_PAUSE_MAX_MS : PAUSE_MAX_MS);
    const advice = adviceIn(after);
    const pauseMs = advice ? (advice.pauseMs ?? 0) : Math.random() * ceilingMs;
    const { signal } = this.options;
    this.#backoffMs *= 2;
    if (performance.now() + pauseMs >= until || signal?.aborted) return false;
    return pauseMs === 0 || sleep(pauseMs, true, { signal }).catch(() => false);
  }

  /** Shortens a wait for a rival, so that the work can still run after it. */
  #leavingTime(waitMs: number): number {
    return Math.max(Math.min(waitMs, Math.floor((this.#until - performance.now()) / 2)), 0);
  }

  /** Runs `attempt` until it succeeds. `causeOf` gives the error that allows a retry, or `undefined` if none may follow. */
  async retrying<T>(attempt: () => Promise<T>, causeOf = ifRetryable): Promise<T> {
    for (;;) {
      try {
        return await attempt();
      } catch (error) {
        const cause = causeOf(error);
        if (!cause) throw error;
        if (!(await this.pause(cause))) this.fail(error);
        const advice = adviceIn(cause);
        this.waitMs = advice ? this.#leavingTime(advice.waitMs ?? 0) : Math.ceil(this.options.waitMs ?? 0);
        this.tries += 1;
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

  /** `isFresh` is the default of the option `fresh`. */
  constructor(
    readonly transport: Transport,
    readonly isFresh = false,
  ) {}

  /** Sends a request that commits nothing. */
  async ask(request: Request, call: Call): Promise<Reply> {
    call.options.signal?.throwIfAborted();
    const reply = await this.#exchange(request, call);
    if (reply instanceof Error) return call.fail(reply);
    if (reply.error) throw errorIn(reply, request.once?.id);
    return reply;
  }

  /** Takes a step outside of a transaction. Each such step may be repeated, also if its outcome is not known. */
  async take(step: Step, options: ReadOptions): Promise<StepResult> {
    const call = new Call(options);
    const request = { steps: [step], fresh: step.get && this.freshIn(call) };
    const causeOf = (error: unknown) => (error instanceof OutcomeUnknownError ? error : ifRetryable(error));
    return (await call.retrying(() => this.ask(request, call), causeOf)).results?.[0] ?? {};
  }

  /** The field `fresh` of a call's first request. */
  freshIn(call: Call): true | undefined {
    return (call.options.fresh ?? this.isFresh) || undefined;
  }

  /** Sends a request once. A lost reply is a refusal, too. */
  async tryAsking(request: Request, call: Call): Promise<Reply> {
    const reply = await this.#exchange(request, call);
    if (!(reply instanceof Error)) return reply;
    return { error: { code: "SIDECAR_UNAVAILABLE", reason: "no_reply", detail: reply.message } };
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
      if (reason === "too_old" && request.begin && request.once?.isGenerated && !isRepeated && hasAge(id)) {
        // This process has another date than the sidecar, as under fake timers. An id without an age needs no clock.
        request.once.id = randomUUID();
        return this.decide(request, call);
      }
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
  async #exchange(request: Request, call: Call): Promise<Reply | Error> {
    if (!request.fresh && !request.once?.rememberMs) return this.#send(request, call);
    // An older sidecar would ignore these fields.
    const needed = [request.fresh && "fresh", request.once?.rememberMs && "remember"];
    const lacking = () => needed.find((feature) => feature && !this.limits?.features?.includes(feature)) || undefined;
    if (lacking()) {
      const probed = await this.#send({ wantsLimits: true }, call);
      if (probed instanceof Error || probed.error) return probed;
      if (lacking()) return unsupported(lacking()!);
    }
    // An older sidecar may have taken the place of the known one.
    const reply = await this.#send({ ...request, wantsLimits: true }, call);
    return lacking() && !request.commit ? unsupported(lacking()!) : reply;
  }

  async #send(request: Request, { commits, options, tries }: Call): Promise<Reply | Error> {
    const outbox = request.steps?.[0]?.receive ?? request.steps?.[0]?.declare;
    const waitMs = request.begin?.waitMs ?? request.steps?.[0]?.receive?.waitMs ?? 0;
    const ends = request.commit || request.abort || outbox;
    const withinMs = STEPS_WITHIN_MS + (ends ? END_WITHIN_MS : 0) + Math.min(waitMs, 60_000);
    if (!this.limits) request.wantsLimits = true;
    request.tries = tries || undefined;
    request.traceparent = options.traceparent;
    if (!request.attempt || request.fromNode) request.after = this.#session.commits().concat(commits);
    const reply = await this.transport.exchange(request, withinMs, options.signal).catch((error: Error) => error);
    if (reply instanceof Error) return reply;
    this.limits = reply.limits ?? this.limits;
    if (reply.token) this.#session.add(reply.token);
    if (reply.nextId) this.#nextId = { id: reply.nextId, at: Date.now() };
    return reply;
  }
}
