/** Tokens in the format of the Python client, and the session of a client. */

import { invalid } from "./errors.js";
import { CommitToken, ISOLATIONS } from "./messages.js";
import { NOTHING, decode } from "./protobuf.js";

/** A running transaction, a session, or both. */
export interface Token {
  attempt?: string;
  node?: string;
  id?: string;
  isolation?: number;
  traceparent?: string;
  /** The reads and writes, encrypted. Empty while the transaction waits on its node for members of 0.5.0 or earlier. */
  sealed?: Buffer[];
  commits: Buffer[];
}

/** The most commits in a token. Nodes have learned the earlier ones by gossip. */
const COMMITS_MAX = 32;
/** The first byte of the session tokens of HTTP, gRPC and the Rust client. */
const BARE = 0x0a;
/** Begins each field of the sealed part. Older clients take such a field for a commit. */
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
  const [rest, isSealed] = [
    fields.slice(version + 1),
    (field: Buffer) => SEALED.equals(field.subarray(0, SEALED.length)),
  ];
  const [sealed, commits] = [rest.filter(isSealed), rest.filter((field) => !isSealed(field))];
  return { attempt, node, id, isolation, traceparent, sealed, commits };
}

/** A session names the latest incarnations of nodes, and the latest commits whose place is not known. */
const [INCARNATIONS_MAX, REPLAYS_MAX] = [8, 8];
/** At the end of a token, this field sets the timestamp to 2. The token is then cumulative: see `docs/api.md`. */
const CUMULATIVE = Buffer.of(0x28, 2);

/** The commits that each later transaction of a client must see, on any node. */
export class Session {
  #replays: Buffer[] = [];
  #latest: { incarnation: string; number: number; token: Buffer }[] = [];

  add(commit: Buffer): void {
    const { incarnation, number = 0 } = decode(CommitToken, commit);
    // A slice would keep the whole reply in memory.
    if (!incarnation) this.#replays = [...this.#replays, Buffer.from(commit)].slice(-REPLAYS_MAX);
    // Replies to parallel requests come in any order.
    else if (!this.#latest.some((known) => known.incarnation === incarnation && known.number > number)) {
      this.#latest = this.#latest.filter((known) => known.incarnation !== incarnation).slice(1 - INCARNATIONS_MAX);
      this.#latest.push({ incarnation, number, token: Buffer.concat([commit, CUMULATIVE]) });
    }
  }

  commits(): Buffer[] {
    return this.#latest.map(({ token }) => token).concat(this.#replays);
  }
}
