/**
 * Writes and reads protobuf messages by a table of their fields.
 *
 * With `@bufbuild/protobuf` 2.17 in place of this file, the transfer of `bench/transfer.ts` cost the client half as much
 * processor time again, and the package would have had 2 MB more.
 */

/** A scalar type, or the table of a message. A `uint` is exact up to 2^53, and a `uint64` always. A `fixed64` is given as its 8 bytes. */
type Kind = keyof Scalars | Fields;
export type Fields = { readonly [name: string]: readonly [number: number, kind: Kind, repeated?: "repeated"] };
type Scalars = { string: string; bytes: Buffer; bool: boolean; uint: number; uint64: bigint; fixed64: Buffer };
type Of<K> = K extends keyof Scalars ? Scalars[K] : K extends Fields ? Message<K> : never;
/** The type of a message. An absent field has its default. */
export type Message<F extends Fields> = {
  -readonly [N in keyof F]?: F[N][2] extends "repeated" ? Of<F[N][1]>[] : Of<F[N][1]>;
};

const [VARINT, FIXED64, DELIMITED, FIXED32] = [0, 1, 2, 5];
export const NOTHING: Buffer = Buffer.of();
/** Half of a surrogate pair. UTF-8 would turn different texts with such halves into the same bytes. */
export const BROKEN_TEXT = /\p{Surrogate}/u;

/** The message that is being written. It grows from its end to its beginning, so each length is known in time. */
let [out, start] = [NOTHING, 0];

/** Makes room for bytes before those that are written. This may replace `out`. */
function room(bytes: number): void {
  if (bytes > start) {
    const [older, added] = [out, out.length + bytes];
    older.copy((out = Buffer.allocUnsafe(older.length + added)), start + added, start);
    start += added;
  }
  start -= bytes;
}

function writeVarint(value: number): void {
  if (value >= 128) writeVarint(Math.floor(value / 128));
  room(1);
  out[start] = value >= 128 ? (value % 128) | 128 : value;
}

function writeBigVarint(value: bigint): void {
  if (value >= 128n) writeBigVarint(value >> 7n);
  room(1);
  out[start] = Number(value & 127n) | (value >= 128n ? 128 : 0);
}

/** Each half of a varint fits a `number`. */
function bigVarint(bytes: Buffer, from: number, to: number): bigint {
  const half = (first: number, last: number): bigint => {
    let value = 0;
    for (let at = last - 1; at >= first; at--) value = value * 128 + (bytes[at]! & 127);
    return BigInt(value);
  };
  return half(from, Math.min(from + 5, to)) | (half(from + 5, to) << 35n);
}

function writeMessage(fields: Fields, message: Record<string, unknown>): void {
  for (const name in message) {
    const [value, field] = [message[name], fields[name]];
    if (value === undefined || field === undefined) continue;
    if (!field[2] || !Array.isArray(value)) writeField(field[0], field[1], value);
    else for (let at = value.length - 1; at >= 0; at--) writeField(field[0], field[1], value[at]);
  }
}

function writeField(number: number, kind: Kind, value: unknown): void {
  const before = out.length - start;
  const isVarint = kind === "bool" || kind === "uint" || kind === "uint64";
  const type = isVarint ? VARINT : kind === "fixed64" ? FIXED64 : DELIMITED;
  if (kind === "uint64") writeBigVarint(value as bigint);
  else if (type === VARINT) writeVarint(Number(value));
  else if (typeof kind === "object") writeMessage(kind, value as Record<string, unknown>);
  else if (kind === "string") {
    if (typeof value !== "string" || BROKEN_TEXT.test(value)) throw new TypeError("a key or an id is not valid text");
    room(Buffer.byteLength(value));
    out.write(value, start);
  } else {
    room((value as Buffer).length);
    out.set(value as Buffer, start);
  }
  if (type === DELIMITED) writeVarint(out.length - start - before);
  writeVarint(number * 8 + type);
}

/** Serializes a message. The result begins with `headBytes` for the caller. */
export function encode<F extends Fields>(fields: F, message: Message<F>, headBytes = 0): Buffer {
  out = Buffer.allocUnsafe((start = 512));
  writeMessage(fields, message);
  room(headBytes);
  const written = out.subarray(start);
  out = NOTHING;
  return written;
}

const namesByNumber = new Map<Fields, string[]>();

/** Reads a message, and skips unknown fields. Throws a `RangeError` if the bytes are no message. */
export function decode<F extends Fields>(fields: F, bytes: Buffer, at = 0, end = bytes.length): Message<F> {
  const message: Record<string, unknown> = {};
  const names = namesByNumber.get(fields) ?? namesByNumber.set(fields, []).get(fields)!;
  if (names.length === 0) for (const name in fields) names[fields[name]![0]] = name;
  const varint = (): number => {
    for (let value = 0, factor = 1; at < end; factor *= 128) {
      value += (bytes[at]! & 127) * factor;
      if (bytes[at++]! < 128) return value;
    }
    throw new RangeError("the message ends in a number");
  };
  while (at < end) {
    const tag = varint();
    const [name, type] = [names[tag >>> 3], tag & 7];
    const from = at;
    const number = type === FIXED64 ? 8 : type === FIXED32 ? 4 : varint();
    if (type !== VARINT && (at += number) > end) throw new RangeError("the message ends in a field");
    if (name === undefined) continue;
    const { 1: kind, 2: repeated } = fields[name]!;
    let value: unknown = kind === "bool" ? number !== 0 : number;
    if (kind === "string") value = bytes.toString("utf8", at - number, at);
    else if (kind === "uint64") value = bigVarint(bytes, from, at);
    else if (typeof kind === "object") value = decode(kind, bytes, at - number, at);
    else if (type !== VARINT) value = bytes.subarray(at - number, at);
    if (repeated) ((message[name] ??= []) as unknown[]).push(value);
    else message[name] = value;
  }
  return message as Message<F>;
}
