/** A client of the sidecar: read-atomic transactions for Node.js. `docs/typescript.md` is the manual. */

export { Client, type FinishOptions, type StepOptions } from "./client.ts";
// prettier-ignore
export { AbortedError, AccessError, AftError, AlreadyCommittedError, ConflictError, type ErrorCode, IdReusedError,
  InvalidRequestError, LockHeldError, LockLostError, OutcomeUnknownError, UnavailableError } from "./errors.ts";
export { DuplicateStep, InvalidToken, OutOfRange, ParallelWrites, TokenExpired } from "./errors.ts";
export type {
  GroupStatus,
  GroupsOptions,
  PastDelivery,
  PeekOptions,
  PurgeOptions,
  QueuedMessage,
  RedriveOptions,
} from "./groups.ts";
export type { Lock, LockOptions, LockStatus } from "./lock.ts";
// prettier-ignore
export type { AddOptions, CallOptions, ClientOptions, EmitOptions, Fence, Isolation, Lifetime, OnceOptions, ReadOptions,
  RunOptions, ScanOptions, Value } from "./options.ts";
export type {
  Consumer,
  Delivery,
  FailOptions,
  GroupOptions,
  Message,
  MessagesOptions,
  ReceiveOptions,
} from "./outbox.ts";
export type { Result } from "./results.ts";
export type { Work } from "./run.ts";
export { type StartOptions, start } from "./start.ts";
export type { Sum, Transaction } from "./transaction.ts";
export type { PrefixWatchOptions, WatchState } from "./watch.ts";
export { type CronOptions, type Handler, type HandlerOptions, Worker, type WorkerOptions } from "./worker.ts";
