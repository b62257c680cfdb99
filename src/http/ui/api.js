// Requests to the server that this page comes from.

const READ_MS = 5_000;
/** Limit for writes, and for a search in the log. */
export const LONG_MS = 60_000;
const STORED_AS = 'key';

/** The API key. The browser drops it when the tab is closed. */
let secret = stored(storage => storage.getItem(STORED_AS));

export const hasSecret = () => Boolean(secret);

export function setSecret(given) {
  secret = given;
  stored(storage => (given ? storage.setItem(STORED_AS, given) : storage.removeItem(STORED_AS)));
}

/** Some browsers deny storage to pages. Then the key lasts until the page is reloaded. */
function stored(use) {
  try {
    return use(sessionStorage);
  } catch {
    return null;
  }
}

/** An error reply. `code` is for programs, `message` for people. */
export class Refused extends Error {
  constructor(status, body, version) {
    super(body.detail || body.message || `the server answered with status ${status}`);
    Object.assign(this, { status, body, version, code: body.code });
  }
}

/** The server did not reply. */
export class Silent extends Error {}

/** How far the clock of the server is ahead of that of the browser, in milliseconds. */
let ahead = 0;

/** The time of the server. Its timestamps use this clock. */
export const now = () => Date.now() + ahead;

/** Returns the reply to a request. Throws `Refused` or `Silent`. */
export async function send(path, { headers, limit = READ_MS, ...options } = {}) {
  // `fetch` would throw on such a header, which looks like a server that is down.
  if (/[^\0-\xff]/.test(secret ?? '')) throw new Refused(401, {});
  const authorization = secret ? { Authorization: `Bearer ${secret}` } : {};
  let reply;
  try {
    reply = await fetch(path, {
      cache: 'no-store',
      signal: AbortSignal.timeout(limit),
      ...options,
      headers: { ...authorization, ...headers },
    });
  } catch (error) {
    throw new Silent(error.name === 'TimeoutError' ? `no answer within ${limit / 1000} s` : 'it cannot be reached');
  }
  const off = Date.parse(reply.headers.get('date')) - Date.now();
  // The header has whole seconds.
  if (Math.abs(off - ahead) > 2000) ahead = off;
  if (reply.ok) return reply;
  throw new Refused(reply.status, await reply.json().catch(() => ({})), reply.headers.get('etag'));
}

/** Returns the JSON at a path. */
export async function read(path, limit) {
  const reply = await send(path, { limit });
  return reply.json().catch(() => {
    throw new Silent('its answer ended early');
  });
}
