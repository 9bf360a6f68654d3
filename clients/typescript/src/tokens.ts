/** Tokens in the format of the Python client, and the session of a client. */

import { invalid } from "./errors.js";
import { CommitToken, ISOLATIONS } from "./messages.js";
import { decode, encode } from "./protobuf.js";

/** A running transaction, a session, or both. */
export interface Token {
  attempt?: string;
  node?: string;
  id?: string;
  isolation?: number;
  traceparent?: string;
  commits: Buffer[];
}

/** The most commits in a token. Nodes have learned the earlier ones by gossip. */
const COMMITS_MAX = 32;
/** The first byte of the session tokens of HTTP, gRPC and the Rust client. */
const BARE = 0x0a;

/** A token is a version and fields with 16-bit lengths. Version `n` has `n + 1` texts before the commits. */
export function writeToken({
  attempt = "",
  node = "",
  id = "",
  isolation = 0,
  traceparent = "",
  commits,
}: Token): string {
  const version = traceparent ? 4 : isolation ? 3 : id ? 2 : 1;
  const texts = [attempt, node, id, ISOLATIONS[isolation]!, traceparent].slice(0, version + 1);
  const fields = [...texts.map((text) => Buffer.from(text)), ...commits.slice(-COMMITS_MAX)];
  const parts = fields.flatMap((field) => [Buffer.of(field.length >> 8, field.length & 255), field]);
  return Buffer.concat([Buffer.of(version), ...parts]).toString("base64url");
}

export function readToken(text: string): Token {
  const bytes = Buffer.from(/^[\w-]+=*$/.test(text) ? String(text) : "", "base64url");
  const [version = 0, fields] = [bytes[0], [] as Buffer[]];
  if (version === BARE) return { commits: [bytes] };
  let at = 1;
  while (at + 2 <= bytes.length) fields.push(bytes.subarray(at + 2, (at += 2 + bytes.readUInt16BE(at))));
  const [attempt, node, id, level = ISOLATIONS[0], traceparent] = fields.slice(0, version + 1).map(String);
  const isolation = (ISOLATIONS as readonly string[]).indexOf(level);
  if (version < 1 || version > 4 || at !== bytes.length || fields.length <= version || isolation < 0) {
    throw invalid("token", "this text is not a token: hand a token on unchanged");
  }
  return { attempt, node, id, isolation, traceparent, commits: fields.slice(version + 1) };
}

/** The most commits that a session names one by one, so that another node can fetch them at once. */
const RECENT_MAX = 8;
const INCARNATIONS_MAX = 8;
/** A token with this timestamp stands for all commits of its incarnation up to its own: see `docs/api.md`. */
const CUMULATIVE = 2n;

/** The commits that each later transaction of a client must see, on any node. */
export class Session {
  readonly #recent: Buffer[] = [];
  readonly #earlier = new Map<string | undefined, { number: number; token: Buffer }>();

  add(commit: Buffer): void {
    // A slice would keep the whole reply in memory.
    if (this.#recent.push(Buffer.from(commit)) <= RECENT_MAX) return;
    const { id, node, incarnation, number = 0 } = decode(CommitToken, this.#recent.shift()!);
    // Replies to parallel requests come in any order.
    if (!node || (this.#earlier.get(incarnation)?.number ?? -1) > number) return;
    const token = encode(CommitToken, { id, node, incarnation, number, timestamp: CUMULATIVE });
    this.#earlier.delete(incarnation);
    this.#earlier.set(incarnation, { number, token });
    if (this.#earlier.size > INCARNATIONS_MAX) this.#earlier.delete(this.#earlier.keys().next().value);
  }

  commits(): Buffer[] {
    return [...Array.from(this.#earlier.values(), ({ token }) => token), ...this.#recent];
  }
}
