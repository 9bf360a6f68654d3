/** A client of the sidecar: read-atomic transactions for Node.js. `docs/typescript.md` is the manual. */

export { Client, type FinishOptions, type StepOptions } from "./client.js";
// prettier-ignore
export { AbortedError, AccessError, AftError, AlreadyCommittedError, ConflictError, type ErrorCode, IdReusedError,
  InvalidRequestError, LockHeldError, LockLostError, OutcomeUnknownError, UnavailableError } from "./errors.js";
export { DuplicateStep, InvalidToken, OutOfRange, ParallelWrites, TokenExpired } from "./errors.js";
export type {
  GroupStatus,
  GroupsOptions,
  PastDelivery,
  PeekOptions,
  PurgeOptions,
  QueuedMessage,
  RedriveOptions,
} from "./groups.js";
export type { Lock, LockOptions, LockStatus } from "./lock.js";
// prettier-ignore
export type { AddOptions, CallOptions, ClientOptions, EmitOptions, Fence, Isolation, Lifetime, OnceOptions, ReadOptions,
  RunOptions, ScanOptions, Value } from "./options.js";
export type {
  Consumer,
  Delivery,
  FailOptions,
  GroupOptions,
  Message,
  MessagesOptions,
  ReceiveOptions,
} from "./outbox.js";
export type { Result } from "./results.js";
export type { Work } from "./run.js";
export { type StartOptions, start } from "./start.js";
export type { Sum, Transaction } from "./transaction.js";
export type { PrefixWatchOptions, WatchState } from "./watch.js";
export { type CronOptions, type Handler, type HandlerOptions, Worker, type WorkerOptions } from "./worker.js";
