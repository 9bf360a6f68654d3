/** What all requests share: the session, the repetition of a commit, and retries. */

import { setTimeout as sleep } from "node:timers/promises";
import type { Activity } from "./activity.ts";
import { noteReplay } from "./dead_letters.ts";
import { AftError, ConflictError, InvalidRequestError, OutOfRange, OutcomeUnknownError } from "./errors.ts";
import { errorIn, invalid, isRetryable, lost, tooOld, warn } from "./errors.ts";
import { randomId, timedId } from "./ids.ts";
import { type Reply, type Request, STATES, type Step, type StepResult } from "./messages.ts";
import { type ReadOptions, type RunOptions, whole } from "./options.ts";
import { Session, readToken } from "./tokens.ts";
import type { Transport } from "./transport.ts";

/** The sidecar takes the steps of a request within 4 s, and ends a transaction within 10 s more. */
const [STEPS_WITHIN_MS, END_WITHIN_MS] = [5000, 10_000];
/** The default of `deadlineMs`. */
export const DEADLINE_MS = 30_000;
/** An id from the sidecar saves a look at the store for 30 s. */
const NEXT_ID_FOR_MS = 20_000;
/**
 * The pauses after a failure without the sidecar's advice. The longest pause doubles from the first value to the second.
 * After a conflict, the rival is done, so the third counts.
 */
const [FIRST_PAUSE_MS, PAUSE_MAX_MS, CONFLICT_PAUSE_MAX_MS] = [5, 2000, 200];
/** The codes that say how a commit has ended. Other codes refuse one copy of it, and say nothing about an earlier copy. */
const FINAL = new Set(["ABORTED", "CONFLICT", "ID_REUSED", "ALREADY_COMMITTED", "INVALID", "TOO_LARGE", "UNSUPPORTED"]);

/** Release 0.10.0 is the first one with this feature. An older one takes a request without a level for read-atomic. */
const REQUIRED_FEATURE = "default_isolation";

/** A UUID of version 7 tells its age. */
const hasAge = (id = ""): boolean => id[14] === "7";
const adviceIn = (error: unknown) => (error instanceof AftError ? error.advice : undefined);
export const ifRetryable = (error: unknown): unknown => (isRetryable(error) ? error : undefined);
/** A step outside of a transaction may be repeated, also if its outcome is not known. */
export const ifRepeatable = (error: unknown): unknown =>
  error instanceof OutcomeUnknownError ? error : ifRetryable(error);

/** How long the sidecar may take for its reply, in milliseconds. */
function replyWithinMs({ begin, steps, commit, abort, seal }: Request): number {
  const { receive, consume, acquire, watch, declare, release, redrive, manage } = steps?.[0] ?? {};
  const writing = receive ?? consume ?? acquire ?? declare ?? release ?? redrive ?? manage;
  const waitMs = (begin ?? receive ?? consume ?? acquire ?? watch)?.waitMs ?? 0;
  return STEPS_WITHIN_MS + (commit || abort || seal || writing ? END_WITHIN_MS : 0) + Math.min(waitMs, 60_000);
}

/** One call of the user, with its retries. */
export class Call {
  /** The commits of `after`. */
  readonly commits: Buffer[] = [];
  /** The call is `step` or `finish`, whose errors have further classes. */
  isNamed = false;
  /** The number of failed tries. The sidecar's advice depends on it. */
  tries = 0;
  /** How long the next beginning waits for a running attempt of the id, in milliseconds. */
  waitMs: number;
  readonly #until: number;
  #backoffMs = FIRST_PAUSE_MS;
  readonly options: RunOptions;

  constructor(options: RunOptions, defaultWaitMs = 0) {
    this.options = options;
    this.#until = performance.now() + (whole("deadlineMs", options.deadlineMs, 0, Infinity) ?? DEADLINE_MS);
    this.waitMs = whole("waitMs", options.waitMs) ?? this.#leavingTime(defaultWaitMs);
    for (const token of options.after === undefined ? [] : [options.after].flat().map((text) => readToken(text))) {
      if (token.attempt) throw invalid("token", "this token names a running transaction: give it to step or finish");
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
  /** From the reply to the greeting. */
  limits: Reply["limits"];
  /** The loops and locks that `close` ends. */
  readonly activities = new Set<Activity>();
  readonly session = new Session();
  #nextId?: { id: string; at: number };
  readonly transport: Transport;
  readonly isFresh: boolean;

  /** `isFresh` is the default of the option `fresh`. */
  constructor(transport: Transport, isFresh = false) {
    this.transport = transport;
    this.isFresh = isFresh;
  }

  /** Sends a request that commits nothing. */
  async ask(request: Request, call: Call): Promise<Reply> {
    call.options.signal?.throwIfAborted();
    const reply = await this.#exchange(request, call);
    if (reply instanceof Error) return call.fail(reply);
    if (reply.error) throw errorIn(reply, request.once?.id, { isNamed: call.isNamed });
    return reply;
  }

  /** Takes a step outside of a transaction. A function makes the step anew for each try. */
  async take(given: Step | (() => Step), options: ReadOptions, causeOf = ifRepeatable): Promise<StepResult> {
    const call = new Call(options);
    const ask = (): Promise<Reply> => {
      const step = typeof given === "function" ? given() : given;
      return this.ask({ steps: [step], fresh: step.get && this.freshIn(call) }, call);
    };
    return (await call.retrying(ask, causeOf)).results?.[0] ?? {};
  }

  async close(): Promise<void> {
    if (this.activities.size === 0) return this.transport.close?.();
    const all = [...this.activities];
    const hasJob = all.some(({ isBusy }) => isBusy);
    await Promise.all(all.filter(({ isLock }) => !(isLock && hasJob)).map((activity) => activity.close()));
  }

  /** Takes note of an activity's end. The last activity of a closed client closes the connection. */
  async forget(activity: Activity): Promise<void> {
    this.activities.delete(activity);
    // The locks that have waited for the last job close now.
    if (activity.isClosed && [...this.activities].every(({ isLock, isClosed }) => isLock && !isClosed))
      await this.close();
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
      const cause = reply instanceof Error ? reply : errorIn(reply, id, { isNamed: call.isNamed })!;
      const { code = "", reason } = cause as { code?: string; reason?: string };
      if (reason === "too_old" && request.begin && request.once?.isGenerated && !isRepeated && hasAge(id)) {
        // This process has another date than the sidecar, as under fake timers. An id without an age needs no clock.
        request.once.id = randomId();
        return this.decide(request, call);
      }
      const isFinal = !(reply instanceof Error) && (STATES[reply.state ?? 0] === "aborted" || FINAL.has(code));
      const isUnknown = cause instanceof OutcomeUnknownError || cause instanceof RangeError || reason === "no_reply";
      if (isFinal || cause instanceof OutOfRange || !(isUnknown || isRepeated)) throw cause;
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
    return timedId();
  }

  /** Returns the reply, or why there is none. */
  async #exchange(request: Request, call: Call): Promise<Reply | Error> {
    const failure = this.limits ? undefined : await this.#greet(call.options.signal);
    return failure ?? this.#send(request, call);
  }

  /** Learns the limits, or returns why no request may follow. An older sidecar would ignore fields that it does not know. */
  async #greet(signal?: AbortSignal): Promise<Reply | Error | undefined> {
    const greeting = this.transport.exchange({ wantsLimits: true }, STEPS_WITHIN_MS, signal);
    // Only the greeting was sent, so a lost reply leaves no doubt about a commit.
    const reply = await greeting.catch((error: AftError) =>
      error.reason === "no_reply" ? lost("not_sent", error.message, error) : error,
    );
    if (reply instanceof Error || reply.error) return reply;
    if (!reply.limits?.features?.includes(REQUIRED_FEATURE)) return tooOld(reply.limits?.version);
    this.limits = reply.limits;
    return signal?.aborted ? lost("not_sent", "the signal has come before the request") : undefined;
  }

  async #send(request: Request, { commits, options, tries }: Call): Promise<Reply | Error> {
    const withinMs = replyWithinMs(request);
    request.tries = tries || undefined;
    request.traceparent = options.traceparent;
    if (!request.attempt && !request.resume) request.after = this.session.commits().concat(commits);
    if (request.resume) {
      request.resume.session = this.session.recentOneByOne();
      if (!request.resume.isAlone) request.resume.sessionTimes = this.session.times();
    }
    const reply = await this.transport.exchange(request, withinMs, options.signal).catch((error: Error) => error);
    if (reply instanceof Error) return reply;
    if (reply.error?.code === "LOCK_LOST") options.lock?.noteRefusal?.(errorIn(reply)!);
    if (reply.replayed) noteReplay(request.once?.id ?? "");
    for (const { reason, detail } of reply.warnings ?? []) warn(`${detail} [${reason}]`);
    if (reply.token) this.session.add(reply.token);
    if (reply.nextId) this.#nextId = { id: reply.nextId, at: Date.now() };
    return reply;
  }
}
