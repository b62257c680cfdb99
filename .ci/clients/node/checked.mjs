// Shared by the scripts: reporting errors and what was done.
//
// Each is called with the address of a server as its only argument, redis://host:port, uses a client
// as an application would, and compares what it reads back. The first difference ends it.
import { readFileSync } from "node:fs";
import { setTimeout as sleep } from "node:timers/promises";
import { fileURLToPath } from "node:url";
import { isDeepStrictEqual } from "node:util";

export const url = process.argv[2];

// A script that hangs must not block the run.
setTimeout(() => fail("no end after 60 s"), 60_000).unref();

function fail(text) {
  console.error(text);
  process.exit(1);
}

/** Ends the script unless both are equal. */
export function same(what, got, expected) {
  if (!isDeepStrictEqual(got, expected)) {
    fail(`${what}: expected ${JSON.stringify(expected)}, got ${JSON.stringify(got)}`);
  }
}

/** Ends the script unless it reads this value within 40 s. */
export async function until(what, read, expected) {
  const deadline = Date.now() + 40_000;
  let got;
  while (!isDeepStrictEqual((got = await read()), expected) && Date.now() < deadline) await sleep(50);
  same(what, got, expected);
}

/** Ends the script unless the promise is rejected; gives the error. */
export async function refused(what, promise) {
  const got = await promise.then((value) => ({ value }), (error) => ({ error }));
  if (!("error" in got)) fail(`${what}: expected an error, got ${JSON.stringify(got.value)}`);
  return got.error;
}

/** The row of the table. */
export function done(name, pkg, what) {
  // Some packages do not export their package.json.
  const file = fileURLToPath(new URL(`./node_modules/${pkg}/package.json`, import.meta.url));
  const version = JSON.parse(readFileSync(file)).version.replace(/^v/, "");
  console.log(`${name} | ${version} | ${what}`);
}
