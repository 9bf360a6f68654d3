/** Writes and reads protobuf messages by a table of their fields. */

/** A scalar type, or the table of a message. A `uint` is exact up to 2^53, and a `uint64` is a bigint. */
type Kind = "string" | "bytes" | "bool" | "uint" | "uint64" | "fixed64" | Fields;
export type Fields = { readonly [name: string]: readonly [number: number, kind: Kind, repeated?: "repeated"] };
type Scalars = { string: string; bytes: Buffer; bool: boolean; uint: number; uint64: bigint; fixed64: bigint };
type Of<K> = K extends keyof Scalars ? Scalars[K] : K extends Fields ? Message<K> : never;
/** The type of a message. An absent field has its default. */
export type Message<F extends Fields> = {
  -readonly [N in keyof F]?: F[N][2] extends "repeated" ? Of<F[N][1]>[] : Of<F[N][1]>;
};

const [VARINT, FIXED64, DELIMITED, FIXED32] = [0, 1, 2, 5];

/** Writes a message from its end to its beginning, so each length is known when it is written. */
class Writer {
  buffer = Buffer.allocUnsafe(1024);
  at = this.buffer.length;

  /** Makes room for bytes before those that are written. */
  room(bytes: number): void {
    if (bytes > this.at) {
      const larger = Buffer.allocUnsafe(2 * this.buffer.length + bytes);
      const at = larger.length - (this.buffer.length - this.at);
      this.buffer.copy(larger, at, this.at);
      [this.buffer, this.at] = [larger, at];
    }
    this.at -= bytes;
  }

  varint(value: number | bigint): void {
    const low = typeof value === "number" ? value % 128 : Number(value & 127n);
    if (value >= 128) this.varint(typeof value === "number" ? Math.floor(value / 128) : value >> 7n);
    this.room(1);
    this.buffer[this.at] = value >= 128 ? low | 128 : low;
  }

  message(fields: Fields, message: Record<string, unknown>): void {
    for (const name in message) {
      const [value, field] = [message[name], fields[name]];
      if (value === undefined || field === undefined) continue;
      if (!Array.isArray(value)) this.field(field[0], field[1], value);
      else for (let at = value.length - 1; at >= 0; at--) this.field(field[0], field[1], value[at]);
    }
  }

  field(number: number, kind: Kind, value: unknown): void {
    const before = this.buffer.length - this.at;
    if (kind === "bool" || kind === "uint" || kind === "uint64") {
      this.varint(kind === "bool" ? Number(value) : (value as number | bigint));
      return this.varint(number * 8 + VARINT);
    }
    if (kind === "fixed64") {
      this.room(8);
      this.buffer.writeBigUInt64LE(value as bigint, this.at);
      return this.varint(number * 8 + FIXED64);
    }
    if (kind === "string") {
      // UTF-8 would turn different texts into the same key.
      if (typeof value !== "string" || !value.isWellFormed()) throw new TypeError("a key or an id is not valid text");
      this.room(Buffer.byteLength(value));
      this.buffer.write(value, this.at);
    } else if (kind === "bytes") {
      this.room((value as Buffer).length);
      this.buffer.set(value as Buffer, this.at);
    } else {
      this.message(kind, value as Record<string, unknown>);
    }
    this.varint(this.buffer.length - this.at - before);
    this.varint(number * 8 + DELIMITED);
  }
}

/** Serializes a message. The result begins with `headBytes` for the caller. */
export function encode<F extends Fields>(fields: F, message: Message<F>, headBytes = 0): Buffer {
  const writer = new Writer();
  writer.message(fields, message);
  writer.room(headBytes);
  return writer.buffer.subarray(writer.at);
}

const namesByNumber = new Map<Fields, string[]>();

function namesOf(fields: Fields): string[] {
  let names = namesByNumber.get(fields);
  if (!names) {
    namesByNumber.set(fields, (names = []));
    for (const [name, [number]] of Object.entries(fields)) names[number] = name;
  }
  return names;
}

/** Reads a message, and skips unknown fields. Throws a `RangeError` if the bytes are no message. */
export function decode<F extends Fields>(fields: F, bytes: Buffer, at = 0, end = bytes.length): Message<F> {
  const [message, names] = [{} as Record<string, unknown>, namesOf(fields)];
  const varint = (): number => {
    for (let value = 0, factor = 1; at < end; factor *= 128) {
      const byte = bytes[at++]!;
      value += (byte & 127) * factor;
      if (byte < 128) return value;
    }
    throw new RangeError("the message ends in a number");
  };
  while (at < end) {
    const tag = varint();
    const [name, type, start] = [names[tag >>> 3], tag & 7, at];
    const number = type === FIXED64 ? 8 : type === FIXED32 ? 4 : varint();
    if (type !== VARINT) at += number;
    if (at > end) throw new RangeError("the message ends in a field");
    if (name === undefined) continue;
    const [, kind, repeated] = fields[name]!;
    let value: unknown = kind === "bool" ? number !== 0 : number;
    if (kind === "string") value = bytes.toString("utf8", at - number, at);
    else if (kind === "bytes") value = bytes.subarray(at - number, at);
    else if (kind === "uint64")
      value = bytes.subarray(start, at).reduceRight((n, b) => (n << 7n) | BigInt(b & 127), 0n);
    else if (typeof kind === "object") value = decode(kind, bytes, at - number, at);
    if (repeated) ((message[name] ??= []) as unknown[]).push(value);
    else message[name] = value;
  }
  return message as Message<F>;
}
