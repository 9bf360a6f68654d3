/** A client of the sidecar: read-atomic transactions for Node.js. `docs/typescript.md` is the manual. */

export { Client, type JoinOptions, type StepOptions } from "./client.js";
// prettier-ignore
export { AbortedError, AccessError, AftError, AlreadyCommittedError, ConflictError, type ErrorCode, IdReusedError,
  InvalidRequestError, OutcomeUnknownError, UnavailableError } from "./errors.js";
// prettier-ignore
export type { CallOptions, ClientOptions, Isolation, Lifetime, OnceOptions, ReadOptions, RunOptions, ScanOptions, Value } from "./options.js";
export type { Consumer, GroupOptions, Message, ReceiveOptions } from "./outbox.js";
export type { Result } from "./results.js";
export type { Work } from "./run.js";
export type { Sum, Transaction } from "./transaction.js";
