/** One attempt at a transaction: the beginning and the writes wait for its next request. */

import { unescape } from "node:querystring";
import * as timers from "node:timers";
import { AbortedError, AftError, ConflictError, OutcomeUnknownError } from "./errors.ts";
import { alreadyCommitted, invalid } from "./errors.ts";
import type { Entry, Once, Reply, Request, Step, StepResult, StoredResult } from "./messages.ts";
import { STATES } from "./messages.ts";
import { fenceStep, isolationOf } from "./options.ts";
import { type Call, type Sidecar, ifRepeatable } from "./sidecar.ts";
import { TRACE_CHARS, type Token, charsOf, readToken, sessionInToken, writeToken } from "./tokens.ts";

/** The bounds of the writes that wait. */
const [BUFFER_KEYS_MAX, BUFFER_BYTES_MAX] = [256, 256 << 10];
/** A write is sent at once if the last request is older than this. So writes keep a long transaction alive. */
const BUFFER_FOR_MS = 250;
/** Taken now, because the fake timers of a test would stop each commit. */
const { setImmediate } = timers;

const returnedEarly = () =>
  invalid("ended", "the function has returned before its calls: await each call inside of it");

/** The place of a function in a chain. */
export interface ChainStep {
  name: string;
  /** The tokens of the earlier functions. The first function has none. */
  tokens?: Token[];
  /** The function leaves the commit to a later one. */
  handsOn: boolean;
}

export class Attempt {
  /** Why the attempt cannot commit: the error of its first failed request. */
  failure?: { error: unknown };
  /** What the function wants to be called after the commit. */
  readonly callbacks: (() => unknown)[] = [];
  /** The attempt id, once the sidecar has begun the attempt. */
  #attempt?: string;
  /** The level that the caller has named. The sidecar itself remembers those of earlier functions, and raised ones. */
  readonly #isolation?: number;
  /** The transaction may be above read-atomic, so its failure stands only if the sidecar confirms its reads. */
  #mayCheckReads: boolean;
  readonly #fence?: Step;
  /** Tells whether the client has committed other work since this attempt was made. */
  readonly #sessionChangesBefore: number;
  #hasReturned = false;
  #isOver = false;
  /** The sidecar has confirmed the function's own abort. */
  #hasGivenUp = false;
  #stop?: AbortController;
  #buffer = { steps: [] as { step: Step; at: number }[], keys: 0, bytes: 0 };
  /** The reads and increments that have not ended. A write may depend on each of them. */
  #reads = 0;
  #lastRequestAt = 0;
  /** What the beginning has read, without the keys that were written since. */
  readonly #readAhead = new Map<string, Entry>();
  /** Calls take their turns in their order, also if the work does not await each of them. */
  #turn: Promise<unknown> = Promise.resolve();
  private readonly sidecar: Sidecar;
  private readonly call: Call;
  /** After the beginning, this has the id in use and no scope. */
  once: Once;
  private readonly chainStep?: ChainStep;

  constructor(sidecar: Sidecar, call: Call, once: Once, chainStep?: ChainStep) {
    this.sidecar = sidecar;
    this.call = call;
    this.once = once;
    this.chainStep = chainStep;
    this.#isolation = isolationOf(call.options.isolation);
    // In a chain, another function may have raised the level.
    this.#mayCheckReads = call.options.isolation !== "read-atomic" || chainStep !== undefined;
    this.#fence = fenceStep(call.options.lock);
    this.#sessionChangesBefore = sidecar.session.changes;
  }

  /** Comes with the first reason why the attempt cannot commit. */
  get signal(): AbortSignal {
    this.#stop ??= new AbortController();
    if (this.failure) this.#stop.abort(this.failure.error);
    return this.#stop.signal;
  }

  /** Runs the function. The signal of the call does not wait for its end. */
  async perform<T>(work: () => T | Promise<T>): Promise<T> {
    const { signal } = this.call.options;
    signal?.throwIfAborted();
    let onSignal = (): void => {};
    const stopped = signal && new Promise<never>((_, reject) => (onSignal = () => reject(this.#fail(signal.reason))));
    signal?.addEventListener("abort", onSignal);
    try {
      return await (stopped ? Promise.race([stopped, (async () => work())()]) : work());
    } finally {
      this.#hasReturned = true;
      signal?.removeEventListener("abort", onSignal);
    }
  }

  onCommit(callback: () => unknown): void {
    if (typeof callback !== "function") throw new TypeError("onCommit takes a function");
    if (this.chainStep?.handsOn)
      throw invalid("on_commit", "a callback cannot travel with a token: use it in finish, or use emit");
    if (this.#hasReturned) throw returnedEarly();
    this.callbacks.push(callback);
  }

  /** Begins, unless that can wait. Under an id, the work must not run before it is known to be no replay. */
  async begin(): Promise<Reply | undefined> {
    const keys = [...(this.call.options.keys ?? [])];
    const tokens = this.chainStep?.tokens;
    if (!tokens && !this.once.id && keys.length === 0) return undefined;
    const get = keys.length > 0 ? { get: { keys } } : undefined;
    const reply = await (tokens ? this.#resume(tokens, get) : this.#send(get));
    reply?.results?.at(-1)?.entries?.forEach((entry, at) => this.#readAhead.set(keys[at]!, entry));
    return reply;
  }

  /** Continues the transaction of earlier functions, and merges their branches. */
  async #resume(tokens: Token[], get?: Step): Promise<Reply> {
    const { attempt = "", id } = tokens[0]!;
    // The name in an attempt id is the escaped id. Only a long id is in the token.
    this.once.id = id || unescape(attempt.split(".")[0]!.replace(/=(?=[\dA-F]{2})/g, "%"));
    const fresh = this.sidecar.freshIn(this.call);
    // A fresh function reads the newest versions, as the last one does.
    const resume = { tokens: tokens.map((token) => writeToken([], token)), isAlone: !this.chainStep?.handsOn || fresh };
    const steps = [this.#fence, get].filter((step) => step !== undefined);
    const request = { resume, steps, fresh, isolation: this.#isolation, function: this.#function() };
    return this.#noted(await this.sidecar.ask(request, this.call));
  }

  read(keys: readonly string[]): Promise<Entry[]> {
    const get = { keys: [...keys] };
    return this.#reading(async () => {
      const known = get.keys.map((key) => this.#readAhead.get(key));
      if (known.includes(undefined)) return (await this.#take({ get })).entries ?? [];
      // The caller may change its bytes.
      return (known as Entry[]).map((entry) => ({ ...entry, value: entry.value && Buffer.from(entry.value) }));
    });
  }

  /** Runs a part of a write that needs no request. After its error, the other writes must not commit. */
  checked<T>(part: () => T): T {
    try {
      return part();
    } catch (error) {
      this.#fail(error);
      throw error;
    }
  }

  /** Takes a step whose result the caller needs. */
  step(step: Step): Promise<StepResult> {
    return this.#reading(() => this.#take(step));
  }

  write(step: Step): Promise<void> {
    return this.#ofFunction(async () => {
      for (const { key } of step.put?.changes ?? []) this.#readAhead.delete(key!);
      this.#noteAddition(step.accumulate);
      const isDue = this.#attempt && performance.now() - this.#lastRequestAt > BUFFER_FOR_MS;
      const grown = this.#bufferWith(step);
      if (!grown || isDue) return void (await this.#take(step));
      Object.assign(this.#buffer, grown).steps.push({ step, at: performance.now() });
    });
  }

  /** `undefined` if the work has done nothing. */
  commit(result?: StoredResult): Promise<Reply | undefined> {
    return this.#last(async () => {
      if (!this.#attempt && !this.#fence && this.#buffer.steps.length === 0) return undefined;
      if (!this.once.id) this.once = { ...this.once, id: this.sidecar.newId(), isGenerated: true };
      const end = { commit: { result }, once: this.once, wantsId: this.once.isGenerated };
      return this.sidecar.decide(Object.assign(this.#request(), end), this.call);
    });
  }

  /** Sends all that waits. Returns the token for the next function. */
  handOn(charsMax: number): Promise<string> {
    return this.#last(async () => {
      const { traceparent: given = "" } = this.call.options;
      const traceparent = /^[\da-f]{2}-[\da-f]{32}-[\da-f]{16}-[\da-f]{2}$/.test(given) ? given : "";
      const commits = sessionInToken(this.call.commits, charsMax);
      const seal = { charsMax: charsMax - charsOf(commits) - (traceparent ? TRACE_CHARS : 0) };
      const end = { handOn: {}, seal, sideCommits: this.#sideCommits() };
      const { nextToken = "" } = await this.#send(undefined, end);
      return writeToken(commits, { ...readToken(nextToken), traceparent });
    });
  }

  /**
   * Ends the attempt of a function that has failed, and asks whether the reasons of the failure stand. Without a reply,
   * the function has relied on nothing that the sidecar guards.
   */
  async confirm(hasId: boolean): Promise<Reply | undefined> {
    const wasOver = this.#isOver;
    this.#isOver = true;
    await this.#turn;
    // The answer about an attempt that a refusal has ended would be "run again", and each run would meet the same refusal.
    const isRunning =
      this.#attempt && !wasOver && !(this.failure?.error instanceof AftError && this.failure.error.endsAttempt);
    const needsAnswer = isRunning && (hasId || this.#mayCheckReads);
    if (!needsAnswer || this.call.options.signal?.aborted) return void (await this.abort());
    const request = { ...this.#abortion(), confirm: true, isolation: this.#isolation };
    return this.sidecar.tryAsking({ ...request, once: hasId ? this.once : undefined }, this.call);
  }

  /** Ends the attempt without effect, unless its commit is under way or over. */
  async abort(): Promise<void> {
    this.#isOver = true;
    await this.#turn;
    const hasEnded = this.failure?.error instanceof ConflictError || this.failure?.error instanceof OutcomeUnknownError;
    if (!this.#attempt || hasEnded || this.#hasGivenUp) return;
    // After a failure, the sidecar ends the attempt when it has been idle for long.
    await this.sidecar.transport.exchange(this.#abortion(), 1000).catch(() => undefined);
  }

  /** The function's own abort. It also follows a failed request, and is repeated until the sidecar has confirmed it. */
  giveUp(): Promise<void> {
    const done = this.#turn.then(async () => {
      if (this.#hasGivenUp) return;
      if (this.#isOver) throw invalid("ended", "the transaction has ended: await each call inside of its function");
      this.#isOver = true;
      try {
        await this.#confirmReadsIfRetried();
        if (this.#attempt) await this.call.retrying(() => this.#abortForGood(), ifRepeatable);
      } catch (error) {
        throw this.#fail(error);
      }
      this.#hasGivenUp = true;
      // An earlier failure must not make the function run again.
      this.failure = undefined;
      const error = new AbortedError("ABORTED", "client", "the function has aborted its transaction");
      this.#fail(Object.assign(error, { id: this.once.id, step: this.chainStep?.name, retryable: false }));
    });
    this.#turn = done.catch(() => undefined);
    return done;
  }

  /** `run` and `finish` call a function again whose decision to abort rests on an outdated value. */
  async #confirmReadsIfRetried(): Promise<void> {
    if (this.chainStep?.handsOn || !this.#attempt || this.failure) return;
    const request = { attempt: this.#attempt, confirm: true, isolation: this.#isolation };
    if (this.#mayCheckReads) await this.sidecar.ask(request, this.call);
  }

  async #abortForGood(): Promise<void> {
    const request = { attempt: this.#attempt, abort: {}, function: this.#function() };
    const { state = 0 } = await this.sidecar.ask(request, this.call);
    if (STATES[state] === "committed") throw alreadyCommitted(this.once.id);
  }

  /** The abort after a failure. */
  #abortion(): Request {
    const request = { attempt: this.#attempt, abort: {} };
    if (!this.chainStep) return request;
    // Only this run of the function ends, so that the platform can run it again.
    return { ...request, function: this.#function(), keepOpen: true, isCleanup: true };
  }

  #function(): Request["function"] {
    return this.chainStep && { name: this.chainStep.name };
  }

  /** Keeps the attempt from committing. Returns the error. */
  #fail(error: unknown): unknown {
    this.failure ??= { error };
    this.#stop?.abort(error);
    return error;
  }

  #reading<T>(read: () => Promise<T>): Promise<T> {
    this.#reads += 1;
    return this.#ofFunction(() => read().finally(() => (this.#reads -= 1)));
  }

  /** Takes a call of the function. A call after its return is the rest of work whose first part must not commit alone. */
  #ofFunction<T>(action: () => Promise<T>): Promise<T> {
    if (this.#hasReturned && !this.#isOver) this.#fail(returnedEarly());
    return this.#inTurn(action);
  }

  async #last<T>(end: () => Promise<T>): Promise<T> {
    if (this.#reads > 0) this.#fail(returnedEarly());
    await this.#turn;
    // Code that the function has not awaited goes on now, and shows whether it has further calls.
    await new Promise((resolve) => setImmediate(resolve));
    return this.#inTurn(() => {
      this.#isOver = true;
      return end();
    });
  }

  #inTurn<T>(action: () => Promise<T>): Promise<T> {
    const done = this.#turn.then(() => {
      if (this.failure) throw this.failure.error;
      if (this.#isOver) throw invalid("ended", "the transaction has ended: await each call inside of its function");
      this.call.options.signal?.throwIfAborted();
      return action().catch((error: unknown) => Promise.reject(this.#fail(error)));
    });
    this.#turn = done.catch(() => undefined);
    return done;
  }

  #noteAddition(addition?: { key?: string }): void {
    if (!addition) return;
    this.#readAhead.delete(addition.key!);
    // A refused increment has read a value, too.
    this.#mayCheckReads = true;
  }

  async #take(step: Step): Promise<StepResult> {
    this.#noteAddition(step.add);
    // The reply may show a key that was missing.
    for (const [key, { value }] of this.#readAhead) if (value === undefined) this.#readAhead.delete(key);
    if (this.#buffer.steps.length > 0 && !this.#bufferWith(step)) await this.#send();
    // A first step reads the newest versions of its node anyway.
    const sideCommits = this.chainStep?.tokens && this.#sideCommits();
    return (await this.#send(step, { sideCommits })).results?.at(-1) ?? {};
  }

  /** What the client has committed beside a running step. The step and the later ones must see that. */
  #sideCommits(): Request["sideCommits"] {
    const { session } = this.sidecar;
    // A beginning names the whole session anyway.
    const isRunningStep = this.#attempt && this.chainStep?.handsOn;
    if (!isRunningStep || session.changes === this.#sessionChangesBefore) return undefined;
    return { session: session.recentOneByOne(), sessionTimes: session.times() };
  }

  /** The size of the buffer with a further step. `undefined` if one request should not take both. */
  #bufferWith({ get, put, emit, accumulate }: Step): { keys: number; bytes: number } | undefined {
    const { keysMax = Infinity, valueBytesMax = Infinity, messageBytesMax = Infinity } = this.sidecar.limits ?? {};
    const others = get?.keys?.map((key): Entry => ({ key })) ?? [
      { key: accumulate?.key ?? emit?.topic, value: emit?.payload },
    ];
    const items = put?.changes ?? others;
    let { keys, bytes } = this.#buffer;
    keys += Math.max(items.length, 1);
    for (const { key, value } of items) bytes += 3 * (key?.length ?? 0) + (value?.length ?? 0) + 32;
    const bytesMax = Math.min(valueBytesMax, messageBytesMax / 2, BUFFER_BYTES_MAX);
    return keys <= Math.min(keysMax, BUFFER_KEYS_MAX) && bytes <= bytesMax ? { keys, bytes } : undefined;
  }

  async #send(step?: Step, more?: Request): Promise<Reply> {
    return this.#noted(await this.sidecar.ask(Object.assign(this.#request(step), more), this.call));
  }

  #noted(reply: Reply): Reply {
    if (reply.id) this.once = { ...this.once, id: reply.id, scope: undefined };
    this.#attempt = reply.attempt ?? this.#attempt;
    if (reply.isolation) this.#mayCheckReads = true;
    this.#lastRequestAt = performance.now();
    return reply;
  }

  /** The next request: the beginning if it is due, the writes that wait, and a step. */
  #request(step?: Step): Request {
    const steps = this.#buffer.steps.map(({ step, at }) => aged(step, Math.floor(performance.now() - at)));
    this.#buffer = { steps: [], keys: 0, bytes: 0 };
    if (step) steps.push(step);
    if (this.#attempt) return { attempt: this.#attempt, steps, isolation: this.#isolation };
    if (this.#fence) steps.unshift(this.#fence);
    const begin = { waitMs: this.call.waitMs };
    const fresh = this.sidecar.freshIn(this.call);
    return { begin, steps, once: this.once, isolation: this.#isolation, fresh, function: this.#function() };
  }
}

/** A write that has waited. Its lifetimes count from the call. */
function aged(step: Step, waitedMs: number): Step {
  if (waitedMs === 0 || !step.put?.changes?.some((change) => change.ttlMs)) return step;
  const changes = step.put.changes.map((change) => {
    if (!change.ttlMs) return change;
    const isOver = change.ttlMs <= waitedMs && !change.keepTtl;
    return isOver ? { key: change.key, deletes: true } : { ...change, ttlMs: Math.max(change.ttlMs - waitedMs, 1) };
  });
  return { put: { changes } };
}
