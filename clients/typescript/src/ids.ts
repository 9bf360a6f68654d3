/** Random ids. Two copies of one memory snapshot never make the same ones. */

import { randomFillSync } from "node:crypto";
import { openSync, readSync } from "node:fs";

let device: number | undefined;

/** The generator of `node:crypto` keeps its state in the process, so the kernel comes first. */
function randomBytes(count: number): Buffer {
  const bytes = Buffer.alloc(count);
  try {
    device ??= openSync("/dev/urandom", "r");
    if (readSync(device, bytes) === count) return bytes;
  } catch {
    // A sandbox may hide the device.
  }
  return randomFillSync(bytes);
}

/** A UUID of version 4, which tells no age. */
export function randomId(): string {
  const bytes = randomBytes(16);
  bytes[6] = 0x40 | (bytes[6]! & 0x0f);
  bytes[8] = 0x80 | (bytes[8]! & 0x3f);
  return bytes.toString("hex").replace(/^(.{8})(.{4})(.{4})(.{4})/, "$1-$2-$3-$4-");
}

/** A UUID of version 7, which begins with the time. */
export function timedId(): string {
  const time = Date.now().toString(16).padStart(12, "0");
  return `${time.slice(0, 8)}-${time.slice(8)}-7${randomId().slice(15)}`;
}
