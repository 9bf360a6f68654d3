/** The fields of `proto/aft/v1/aft.proto` that this client uses. A test compares them with that file. */

import type { Message } from "./protobuf.ts";

// prettier-ignore
const Change = { key: [1, "string"], value: [2, "bytes"], ttlMs: [3, "uint"], deletes: [4, "bool"], expiresMs: [5, "uint"],
  keepTtl: [6, "bool"] } as const;
// prettier-ignore
const Step = {
  get: [1, { keys: [1, "string", "repeated"] }],
  scan: [2, { prefix: [1, "string"], startAfter: [2, "string"], limit: [3, "uint"], values: [4, "bool"],
    endBefore: [6, "string"], reverse: [7, "bool"] }],
  put: [3, { changes: [1, Change, "repeated"] }],
  add: [5, { key: [1, "string"], amount: [2, "string"], ttlMs: [3, "uint"], expiresMs: [4, "uint"], keepTtl: [5, "bool"] }],
  accumulate: [22, { key: [1, "string"], amount: [2, "string"], ttlMs: [3, "uint"], expiresMs: [4, "uint"],
    keepTtl: [5, "bool"], atLeast: [6, "string"], atMost: [7, "string"] }],
  emit: [6, { topic: [1, "string"], payload: [2, "bytes"], key: [3, "string"], delayMs: [4, "uint"], atMs: [5, "uint"] }],
  receive: [7, { topic: [1, "string"], group: [2, "string"], acknowledge: [3, "string", "repeated"], limit: [4, "uint"],
    startAfter: [5, "string"], waitMs: [6, "uint"] }],
  declare: [8, { topic: [1, "string"], group: [2, "string"], deliveriesMax: [3, "uint"], deadLetterTopic: [4, "string"],
    removes: [5, "bool"], shared: [6, "bool"], pauseMs: [7, "uint"], pauseMaxMs: [8, "uint"], limit: [9, "uint"] }],
  consume: [9, { topic: [1, "string"], group: [2, "string"], consumer: [3, "string"], limit: [4, "uint"], waitMs: [5, "uint"],
    leaseMs: [6, "uint"], handled: [7, "string", "repeated"], failed: [8, "string", "repeated"],
    holding: [10, "string", "repeated"], closes: [11, "bool"], endsWithConnection: [12, "bool"],
    returned: [9, "string", "repeated"], heldMax: [13, "uint"], jobTimeoutMs: [14, "uint"], delayMs: [15, "uint"],
    error: [16, "string"], host: [17, "string"], countsOverdue: [18, "bool"], isWorker: [20, "bool"],
    runsAlone: [21, "bool"], skipsTimeoutPause: [22, "bool"] }],
  groups: [10, { topic: [1, "string"], startAfter: [2, "string"] }],
  peek: [11, { topic: [1, "string"], group: [2, "string"], deadLetters: [3, "bool"], startAfter: [5, "string"],
    messageId: [6, "string"] }],
  redrive: [12, { topic: [1, "string"], group: [2, "string"], messageIds: [3, "string", "repeated"], startAfter: [4, "string"] }],
  manage: [21, { topic: [1, "string"], group: [2, "string"], action: [3, "uint"], messageIds: [4, "string", "repeated"],
    deadLetters: [5, "bool"], startAfter: [6, "string"] }],
  ack: [13, { topic: [1, "string"], group: [2, "string"], receipt: [3, "string"] }],
  cancel: [14, { topic: [1, "string"], messageId: [2, "string"] }],
  watch: [15, { keys: [1, "string", "repeated"], prefix: [2, "string"], cursor: [3, "string"], waitMs: [4, "uint"],
    stops: [6, "bool"] }],
  acquire: [17, { name: [1, "string"], holder: [2, "string"], ttlMs: [3, "uint"], waitMs: [4, "uint"], token: [5, "uint64"] }],
  release: [18, { name: [1, "string"], holder: [2, "string"], givesUp: [4, "bool"] }],
  locks: [20, { name: [1, "string"] }],
  fence: [19, { name: [1, "string"], token: [2, "uint64"] }],
} as const;
const StoredResult = { format: [1, "uint"], value: [2, "bytes"], isOptional: [3, "bool"] } as const;
const Retry = { pauseMs: [1, "uint"], waitMs: [2, "uint"] } as const;
const Entry = { key: [1, "string"], value: [2, "bytes"], timestampNs: [3, "uint64"], expiresMs: [4, "uint"] } as const;
const Lease = { token: [1, "uint64"], validMs: [2, "uint"], renewMs: [3, "uint"] } as const;
const PastDelivery = { host: [1, "string"], beganMs: [2, "uint"], endedMs: [3, "uint"], error: [4, "string"] } as const;
// prettier-ignore
const QueuedMessage = { id: [1, "string"], payload: [2, "bytes"], key: [3, "string"], deliveries: [4, "uint"],
  receipt: [5, "string"], dueMs: [6, "uint"], history: [8, PastDelivery, "repeated"], idempotencyKey: [9, "string"],
  mustRunAlone: [10, "bool"] } as const;
// prettier-ignore
const GroupStatus = { topic: [1, "string"], group: [2, "string"], backlog: [3, "uint"], oldestAgeMs: [4, "uint"],
  deadLetters: [5, "uint"], delayed: [6, "uint"], held: [7, "uint"], isPartial: [8, "bool"], shared: [10, "bool"],
  isDeclared: [9, "bool"], deadLetterTopic: [12, "string"], limit: [15, "uint"], isPaused: [16, "bool"] } as const;
// prettier-ignore
const StepResult = {
  entries: [1, Entry, "repeated"], next: [2, "string"], total: [3, "string"], messageId: [4, "string"],
  messages: [5, QueuedMessage, "repeated"], isPending: [6, "bool"], lost: [7, "string", "repeated"],
  groups: [8, GroupStatus, "repeated"], redriven: [9, "uint"], cursor: [10, "string"], resets: [11, "bool"],
  isComplete: [12, "bool"], lease: [15, Lease], ended: [13, "string", "repeated"], isHeldUp: [14, "bool"],
  dropped: [17, "uint"], groupDetails: [20, { overdue: [1, "uint"] }, "repeated"],
  locks: [16, { name: [1, "string"], token: [2, "uint64"], leaseLeftMs: [3, "uint"], waiters: [4, "uint"] }, "repeated"],
} as const;

const SessionTimes = { latestNs: [1, "fixed64", "repeated"], othersUpToNs: [2, "fixed64"] } as const;

// prettier-ignore
export const TransactRequest = {
  attempt: [1, "string"], begin: [2, { waitMs: [1, "uint"] }], steps: [3, Step, "repeated"],
  commit: [4, { result: [1, StoredResult], isRepeated: [3, "bool"] }], abort: [5, {}], handOn: [6, {}],
  once: [9, { id: [1, "string"], scope: [2, "string"], operation: [3, "string"], fingerprint: [4, "bytes"],
    isGenerated: [5, "bool"], rememberMs: [6, "uint"] }],
  isolation: [10, "uint"], after: [11, "bytes", "repeated"],
  traceparent: [14, "string"], wantsLimits: [15, "bool"], wantsId: [16, "bool"], fresh: [18, "bool"], confirm: [19, "bool"],
  tries: [20, "uint"], resume: [24, { tokens: [1, "string", "repeated"], isAlone: [2, "bool"], session: [3, "bytes", "repeated"],
    sessionTimes: [4, SessionTimes] }],
  seal: [25, { charsMax: [1, "uint"] }], keepOpen: [26, "bool"], function: [27, { name: [1, "string"] }],
  sideCommits: [28, { session: [1, "bytes", "repeated"], sessionTimes: [2, SessionTimes] }], isCleanup: [29, "bool"],
} as const;

// prettier-ignore
export const TransactResponse = {
  error: [1, { code: [1, "string"], reason: [2, "string"], detail: [3, "string"], key: [4, "string"], retry: [6, Retry],
    culprit: [7, { name: [1, "string"] }] }],
  state: [2, "uint"],
  results: [3, StepResult, "repeated"],
  attempt: [4, "string"], id: [5, "string"], token: [7, "bytes"], replayed: [9, "bool"],
  result: [10, StoredResult], isolation: [11, "uint"],
  limits: [12, { valueBytesMax: [1, "uint"], messageBytesMax: [2, "uint"], keysMax: [3, "uint"],
    version: [7, "string"], features: [14, "string", "repeated"] }],
  nextId: [13, "string"], nextToken: [15, "string"], warnings: [16, { reason: [1, "string"], detail: [2, "string"] }, "repeated"],
} as const;

/** The place of a commit in a session token. */
export const CommitToken = { incarnation: [3, "string"], number: [4, "uint"], timestamp: [5, "uint64"] } as const;

export type Request = Message<typeof TransactRequest>;
export type Once = NonNullable<Request["once"]>;
export type Reply = Message<typeof TransactResponse>;
export type Advice = Message<typeof Retry>;
export type Step = Message<typeof Step>;
export type StepResult = Message<typeof StepResult>;
export type Lease = Message<typeof Lease>;
export type Entry = Message<typeof Entry>;
export type StoredResult = Message<typeof StoredResult>;

/** These lists have the order of the numbers in the protocol. */
export const ISOLATIONS = ["read-atomic", "update-atomic", "serializable"] as const;
export const ACTIONS = ["unspecified", "pause", "resume", "purge", "drop"] as const;
export const STATES = ["none", "running", "committed", "aborted", "unknown"] as const;
export const FORMATS = ["none", "json", "bytes", "pickle", "tagged_json", "not_stored", "pending", "gone"] as const;
