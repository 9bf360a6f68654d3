/** The errors of this client. `docs/errors.md` says what to do after each code. */

import { inspect } from "node:util";
import { type Advice, type Reply, STATES } from "./messages.ts";
import type { Result } from "./results.ts";

/** An error of the sidecar, or of the way to it. */
export class AftError extends Error {
  override name = this.constructor.name;
  /** The transaction id, if it is known. */
  id?: string;
  /** The key that is the cause, if there is one. */
  key?: string;
  /** The name of the step that has caused a conflict or an abort, if it is known. */
  declare step?: string;
  /** Whether nothing took effect, and a new attempt may succeed. */
  retryable: boolean = this instanceof AbortedError || this instanceof UnavailableError;
  readonly code: ErrorCode;
  /** Tells the causes of one code apart, such as `draining`. */
  readonly reason: string;
  /** @internal How the sidecar wants the work to run again. */
  declare advice?: Advice;
  /** @internal The sidecar has aborted the attempt. */
  declare endsAttempt?: boolean;
  /** @internal No further run with the same tokens can commit. */
  declare spendsTokens?: boolean;

  constructor(code: ErrorCode, reason: string, message: string, options?: { cause?: unknown }) {
    super(message, options);
    [this.code, this.reason] = [code, reason];
  }
}

/** The attempt has ended without effect. */
export class AbortedError extends AftError {}
/** Another transaction has changed a key on which this one relied. */
export class ConflictError extends AbortedError {}
/** The sidecar or its store cannot serve the request at the moment. Nothing took effect. */
export class UnavailableError extends AftError {}
/** The commit was sent, and may have taken effect. Run the work again under the same id. */
export class OutcomeUnknownError extends AftError {}
/** The id has taken effect. */
export class AlreadyCommittedError extends AftError {
  /** What the work that took effect has returned, if `step` has learned it. */
  declare result?: Result<unknown>;
}
/** The id has taken effect for other work. */
export class IdReusedError extends AftError {}
/** Repeating the request cannot help. */
export class InvalidRequestError extends AftError {}
/** The token is missing, or lacks a right. */
export class AccessError extends AftError {}
/** Another holder has the lock, and the wait is over. */
export class LockHeldError extends AftError {}
/** The lock has a later holder, or was released. Nothing took effect. */
export class LockLostError extends AftError {}

// A platform matches the name of a class, so these five have the names of Python's classes.

/** An addition would leave its bounds. Nothing took effect, and `key` names the number. */
export class OutOfRange extends AftError {}
/** Parallel steps have overlapped on `key`. Each try would do so again. */
export class ParallelWrites extends ConflictError {}
/** The tokens have two parallel runs of one step. */
export class DuplicateStep extends ConflictError {}
/** The token is older than the store's memory of ids. Its transaction may have taken effect. */
export class TokenExpired extends InvalidRequestError {}
/** The token of a step or of `finish` is missing, was changed, or comes from another store. */
export class InvalidToken extends InvalidRequestError {}

// A minifier renames classes, and leaves the names of properties alone.
// prettier-ignore
for (const [value, kind] of Object.entries({ AftError, AbortedError, ConflictError, UnavailableError, OutcomeUnknownError,
  AlreadyCommittedError, IdReusedError, InvalidRequestError, AccessError, LockHeldError, LockLostError, OutOfRange,
  ParallelWrites, DuplicateStep, TokenExpired, InvalidToken }))
  Object.defineProperty(kind, "name", { value });

// prettier-ignore
const CLASSES = {
  ABORTED: AbortedError, CONFLICT: ConflictError, ALREADY_COMMITTED: AlreadyCommittedError, ID_REUSED: IdReusedError,
  STORE_TIMEOUT: UnavailableError, STORE_UNAVAILABLE: UnavailableError, SIDECAR_UNAVAILABLE: UnavailableError,
  OVERLOADED: UnavailableError, OUTCOME_UNKNOWN: OutcomeUnknownError, DEADLINE_EXCEEDED: OutcomeUnknownError,
  INVALID: InvalidRequestError, TOO_LARGE: InvalidRequestError, UNSUPPORTED: InvalidRequestError,
  UNAUTHENTICATED: AccessError, FORBIDDEN: AccessError, LOCK_HELD: LockHeldError, LOCK_LOST: LockLostError,
  KEY_NOT_FOUND: AftError, PRECONDITION_FAILED: AftError, WRONG_NODE: AftError, INTERNAL: AftError,
};

export type ErrorCode = keyof typeof CLASSES;

/** The classes that only `step` and `finish` throw, by their reasons. State machines match those of other calls. */
const CLASSES_OF_NAMED = new Map<string, typeof AftError>([
  ["parallel_writes", ParallelWrites],
  ["duplicate_step", DuplicateStep],
  ["token_expired", TokenExpired],
  ["token", InvalidToken],
  ["foreign_token", InvalidToken],
]);

/** The functions of a transaction would meet these conflicts with each other in each try. */
const LASTING_CONFLICTS = ["parallel_writes", "duplicate_step", "needs_row"];

function classOf(code: ErrorCode, reason: string, isNamed = false): typeof AftError {
  if (reason === "out_of_range") return OutOfRange;
  const special = isNamed ? CLASSES_OF_NAMED.get(reason) : undefined;
  return special && special.prototype instanceof CLASSES[code] ? special : CLASSES[code];
}

/** @internal Where an error has come up. */
export interface Context {
  cause?: unknown;
  /** The call is `step` or `finish`. */
  isNamed?: boolean;
}

/** @internal The error in a reply. A code that only a newer sidecar knows counts as `INTERNAL`. */
export function errorIn({ error, state = 0 }: Reply, id?: string, context: Context = {}): AftError | undefined {
  if (!error) return undefined;
  const code = Object.hasOwn(CLASSES, error.code ?? "") ? (error.code as ErrorCode) : "INTERNAL";
  const { reason = "", culprit } = error;
  const made = new (classOf(code, reason, context.isNamed))(code, reason, error.detail ?? code, context);
  Object.defineProperties(made, {
    advice: { value: error.retry },
    endsAttempt: { value: STATES[state] === "aborted" },
    spendsTokens: { value: culprit !== undefined },
  });
  if (LASTING_CONFLICTS.includes(reason)) made.retryable = false;
  if (culprit?.name) made.step = culprit.name;
  return Object.assign(made, { id, key: error.key });
}

/** @internal The error of a function cannot stand, because its reasons are outdated or the sidecar cannot tell. */
export function unconfirmed(reply: Reply, id: string | undefined, context: Context): AftError {
  const error = {
    ...reply.error,
    detail: `the function has failed, and its reads are not confirmed: ${reply.error?.detail}`,
  };
  // The function has sent no commit, so nothing took effect.
  if (CLASSES[error.code as ErrorCode] === OutcomeUnknownError) error.code = "STORE_TIMEOUT";
  return errorIn({ error }, id, context)!;
}

/** @internal Whether nothing took effect, and a new attempt may succeed. */
export const isRetryable = (error: unknown): boolean => error instanceof AftError && error.retryable;

/** @internal Reports a failure that no call can throw. */
export function warn(message: string, cause?: unknown): void {
  // The sidecar's errors have all their news in the message.
  const detail = cause === undefined || cause instanceof AftError ? undefined : inspect(cause);
  process.emitWarning(Object.assign(new Error(message, { cause }), { name: "AftWarning", detail }));
}

/** @internal */
export function invalid(reason: string, message: string): AftError {
  return new InvalidRequestError("INVALID", reason, message);
}

/** @internal */
export function invalidToken(message: string, isNamed = true): AftError {
  return new (classOf("INVALID", "token", isNamed))("INVALID", "token", message);
}

/** @internal A request has no reply. If `reason` is `no_reply`, the sidecar may have executed it. */
export function lost(reason: "no_reply" | "not_sent", message: string, cause?: unknown): AftError {
  return new UnavailableError("SIDECAR_UNAVAILABLE", reason, message, { cause });
}

/** @internal */
export function tooOld(version?: string): AftError {
  const cause = version ? `has version ${version}, but` : "is too old, because";
  const why = `the sidecar ${cause} this client needs 0.10.0 or newer: upgrade the sidecar`;
  return new InvalidRequestError("UNSUPPORTED", "old_sidecar", why);
}

/** @internal */
export function alreadyCommitted(id?: string, reason = "already_committed", why = "the id has taken effect"): AftError {
  return Object.assign(new AlreadyCommittedError("ALREADY_COMMITTED", reason, why), { id });
}
