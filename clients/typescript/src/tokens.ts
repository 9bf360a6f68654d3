/** Tokens in the format of the Python client, and the session of a client. */

import { invalidToken } from "./errors.ts";
import { CommitToken, ISOLATIONS } from "./messages.ts";
import { NOTHING, decode } from "./protobuf.ts";

/** A running transaction, a session, or both. */
export interface Token {
  attempt?: string;
  node?: string;
  id?: string;
  isolation?: number;
  traceparent?: string;
  /** The reads and writes, encrypted. */
  sealed?: Buffer[];
  commits: Buffer[];
}

/** The most commits in a token. Nodes have learned the earlier ones by gossip. */
const COMMITS_MAX = 32;
/** The first byte of the session tokens of HTTP, gRPC and the Rust client. */
const BARE = 0x0a;
/** Begins each field of the sealed part, and tells it from a commit. */
const SEALED = Buffer.from("\n\x010z", "latin1");
/** What a traceparent adds to a token, with the empty fields before it. */
export const TRACE_CHARS = 104;

export const charsOf = (commits: Buffer[]): number =>
  commits.reduce((sum, { length }) => sum + 1 + Math.floor(((length + 2) * 4) / 3), 0);

/** The latest commits, as many as fill a third of a token. They only go into the session of the last function's result. */
export function sessionInToken(commits: Buffer[], charsMax: number): Buffer[] {
  const latest = commits.slice(-COMMITS_MAX);
  while (charsOf(latest) > charsMax / 3) latest.shift();
  return latest;
}

/** A token is a version and fields with 16-bit lengths. Version `n` has `n + 1` texts before the commits. */
export function writeToken(commits: Buffer[], running: Omit<Token, "commits"> = {}): string {
  const { attempt = "", node = "", id = "", isolation = 0, traceparent = "", sealed = [] } = running;
  const version = traceparent ? 4 : isolation ? 3 : id ? 2 : 1;
  const texts = [attempt, node, id, ISOLATIONS[isolation]!, traceparent].slice(0, version + 1);
  const fields = texts.map((text) => (text ? Buffer.from(text) : NOTHING)).concat(commits.slice(-COMMITS_MAX), sealed);
  const bytes = Buffer.allocUnsafe(fields.reduce((sum, field) => sum + 2 + field.length, 1));
  let at = bytes.writeUInt8(version);
  for (const field of fields) at += 2 + field.copy(bytes, bytes.writeUInt16BE(field.length, at));
  return bytes.toString("base64url");
}

export function readToken(text: string, isNamed = false): Token {
  const bytes = Buffer.from(/^[\w-]+=*$/.test(text) ? String(text) : "", "base64url");
  const [version = 0, fields] = [bytes[0], [] as Buffer[]];
  if (version === BARE) return { commits: [bytes] };
  let at = 1;
  while (at + 2 <= bytes.length) fields.push(bytes.subarray(at + 2, (at += 2 + bytes.readUInt16BE(at))));
  const [attempt, node, id, level = ISOLATIONS[0], traceparent] = fields.slice(0, version + 1).map(String);
  const isolation = (ISOLATIONS as readonly string[]).indexOf(level);
  if (version < 1 || version > 4 || at !== bytes.length || fields.length <= version || isolation < 0) {
    throw invalidToken("this text is not a token: hand a token on unchanged", isNamed);
  }
  const [rest, isSealed] = [
    fields.slice(version + 1),
    (field: Buffer) => SEALED.equals(field.subarray(0, SEALED.length)),
  ];
  const [sealed, commits] = [rest.filter(isSealed), rest.filter((field) => !isSealed(field))];
  return { attempt, node, id, isolation, traceparent, sealed, commits };
}

/** Reads the tokens of the functions before a step. */
export function readTokensOfStep(texts: string | readonly string[]): Token[] {
  const tokens = [texts].flat().map((text) => readToken(text, true));
  // The sidecar tells two runs of the first function from two transactions.
  if (tokens.length === 0 || tokens.some(({ attempt }) => !attempt)) {
    throw invalidToken("the tokens must name one running transaction; give a session token as `after`");
  }
  if (tokens.some(({ sealed }) => !sealed?.length)) {
    throw invalidToken("this token does not carry its transaction: run the chain again from its first step");
  }
  return tokens;
}

/** A session names the latest incarnations of nodes, and the latest commits whose place is not known. */
const [INCARNATIONS_MAX, REPLAYS_MAX] = [8, 8];
/** At the end of a token, this field sets the timestamp to 2. The token is then cumulative: see `docs/api.md`. */
const CUMULATIVE = Buffer.of(0x28, 2);

/** The most commits that a session names one by one. */
const RECENT_MAX = 8;
/** After this time, a commit has reached all nodes, and a cumulative token stands for it. */
const RECENT_FOR_MS = 2000;
/** The most commits whose timestamps a session tells. */
const TIMES_MAX = 256;
/** The timestamp in the token of a commit without writes. */
const NO_WRITES = 1n;

function fixed64(value: bigint): Buffer {
  const bytes = Buffer.allocUnsafe(8);
  bytes.writeBigUInt64LE(value);
  return bytes;
}

interface Commit {
  /** Missing for a replay, whose place is not known. */
  incarnation?: string;
  number: number;
  token: Buffer;
}

/** Any number of commits in a bounded number of tokens. */
class CumulativeTokens {
  #replays: Buffer[] = [];
  #latest: Commit[] = [];

  add({ incarnation, number, token }: Commit): void {
    if (!incarnation) this.#replays = [...this.#replays, token].slice(-REPLAYS_MAX);
    // Replies to parallel requests come in any order.
    else if (!this.#latest.some((known) => known.incarnation === incarnation && known.number > number)) {
      this.#latest = this.#latest.filter((known) => known.incarnation !== incarnation).slice(1 - INCARNATIONS_MAX);
      this.#latest.push({ incarnation, number, token: Buffer.concat([token, CUMULATIVE]) });
    }
  }

  tokens(): Buffer[] {
    return this.#latest.map(({ token }) => token).concat(this.#replays);
  }
}

/** The commits that each later transaction of a client must see, on any node. */
export class Session {
  readonly #all = new CumulativeTokens();
  readonly #earlier = new CumulativeTokens();
  readonly #recent: (Commit & { at: number })[] = [];
  readonly #timesNs: bigint[] = [];
  #othersUpToNs = 0n;
  /** Counts the commits, so that a step can tell whether there are new ones. */
  changes = 0;

  add(token: Buffer): void {
    const { incarnation, number = 0, timestamp = 0n } = decode(CommitToken, token);
    if (timestamp > NO_WRITES) this.#addTime(timestamp);
    // A slice would keep the whole reply in memory.
    const commit = { incarnation, number, token: Buffer.from(token), at: performance.now() };
    this.#all.add(commit);
    this.changes += 1;
    if (this.#recent.push(commit) > RECENT_MAX) this.#earlier.add(this.#recent.shift()!);
  }

  #addTime(timeNs: bigint): void {
    if (this.#timesNs.includes(timeNs) || this.#timesNs.push(timeNs) <= TIMES_MAX) return;
    const dropped = this.#timesNs.shift()!;
    if (dropped > this.#othersUpToNs) this.#othersUpToNs = dropped;
  }

  /** Lets the sidecar tell this client's commits from the others behind a cumulative token. */
  times(): { latestNs: Buffer[]; othersUpToNs: Buffer } {
    return { latestNs: this.#timesNs.map(fixed64), othersUpToNs: fixed64(this.#othersUpToNs) };
  }

  /** The tokens for a beginning. */
  commits(): Buffer[] {
    return this.#all.tokens();
  }

  /** The tokens for a later step. A cumulative token would also cover the commits of other clients, on which branches disagree. */
  recentOneByOne(): Buffer[] {
    const oldest = performance.now() - RECENT_FOR_MS;
    while (this.#recent[0] && this.#recent[0].at < oldest) this.#earlier.add(this.#recent.shift()!);
    return this.#recent.map(({ token }) => token).concat(this.#earlier.tokens());
  }
}
