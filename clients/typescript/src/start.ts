/** A client with a sidecar of its own. */

import { homedir } from "node:os";
import { resolve } from "node:path";
import { OPTIONS, checkNoMore, checkOptions } from "./arguments.ts";
import { ChildTransport, findProgram } from "./child.ts";
import { Client } from "./client.ts";
import { invalid } from "./errors.ts";
import type { ClientOptions } from "./options.ts";
import { TRANSPORT } from "./transport.ts";

export interface StartOptions extends Pick<ClientOptions, "fresh"> {
  /** The program `aft`. The default is `AFT_BIN`, then `aft` in `PATH`, then `/opt/bin/aft`. */
  program?: string;
  /** Further flags of `aft sidecar`. A process list shows them. */
  flags?: readonly string[];
}

/** No error repeats the URL, which may hold a password. */
function storeOf(url: string | URL): string {
  const text = url instanceof URL ? url.href : url;
  if (typeof text !== "string" || !text) throw invalid("url", "start takes the URL of a store, or a directory");
  if (/[\r\n]/.test(text)) throw invalid("url", "the URL of the store has a carriage return or a line feed");
  // The program knows which texts are addresses.
  const isDoubtful = /^(?![~.])[^/]*[=:.]|^(.*@)?localhost\b/.test(text) && !text.split("/").includes("..");
  // The working directory may change before a restart.
  return text.includes("://") || isDoubtful ? text : resolve(text.replace(/^~(?=\/|$)/, homedir));
}

/**
 * Runs a sidecar as a child of this process, and returns its client. `url` is `postgres://…`, `redis://…`, or a directory
 * for the embedded store. The child ends with this process or at `close`, and is started again if it dies.
 *
 * For a password that changes, `url` is a function. It is called for each start of the child, and the child starts again when
 * the store refuses its login.
 */
export async function start(
  url: string | URL | (() => string | URL | Promise<string | URL>),
  options: StartOptions = {},
): Promise<Client> {
  checkNoMore("start", arguments, 2);
  const { program, flags, fresh } = checkOptions("start", options, OPTIONS.start);
  const store = typeof url === "function" ? async () => storeOf(await url()) : storeOf(url);
  const transport = new ChildTransport(findProgram(program), [...(flags ?? [])], store);
  await transport.start();
  return new Client({ fresh, [TRANSPORT]: transport } as ClientOptions);
}
