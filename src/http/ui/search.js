// A search for keys. The server scans a bounded part for each request, and keys have no order, so only a page is sorted.

/**
 * @typedef {{key?: string, key64?: string, bytes: number, db: string}} Key
 * @typedef {{text: string, db: string, type: string, largest: boolean}} Wanted
 * @typedef {(path: string) => Promise<{keys: Key[], cursor: string | null}>} Read
 * @typedef {Record<string, string | number | boolean | null | undefined>} Parameters
 */

const PAGE = 15;
/** How long the search for one page may take. */
const PATIENCE_MS = 3_000;
const NAMES = new Intl.Collator('en', { numeric: true });

/**
 * Leaves out defaults.
 * @param {Parameters} parameters
 */
export function queryOf(parameters) {
  const given = Object.entries(parameters).filter(([name, value]) => value && !(name === 'db' && value === '0'));
  return new URLSearchParams(given.map(([name, value]) => [name, String(value)]));
}

/** @param {Key} key */
const idOf = key => (key.key == null ? `64 ${key.key64}` : `text ${key.key}`);

export class Search {
  hasMore = true;
  /** @type {string | null} */
  #cursor = null;
  /** @type {Key[]} */
  #largest = [];

  /**
   * @param {Wanted} wanted A text with `*` is a pattern, and any other one a prefix: cached URLs have `?` and `[`.
   * @param {string} allowed The prefix that the API key is limited to.
   * @param {Read} read
   */
  constructor(wanted, allowed, read) {
    this.wanted = wanted;
    this.allowed = allowed;
    this.read = read;
  }

  /**
   * The next page, or the largest keys so far. The first page begins with the key of exactly this name. A request that fails, as for a
   * replica set that is down, leaves its `error` beside the keys found until then.
   */
  async next() {
    const { text, largest } = this.wanted;
    const scope = text.includes('*') ? { match: text, prefix: this.allowed } : { prefix: text };
    const hasExact = text && text.startsWith(this.allowed) && !largest;
    /** @type {unknown} */
    let error;
    const list = (/** @type {Parameters} */ parameters) => this.#list(parameters).catch(cause => void (error = cause));
    const exact = hasExact && !this.#cursor ? (await list({ key: text }))?.keys ?? [] : [];
    const until = Date.now() + PATIENCE_MS;
    const found = new Map(this.#largest.map(key => [idOf(key), key]));
    do {
      const page = await list({ ...scope, largest, cursor: this.#cursor, limit: largest ? PAGE : PAGE - found.size });
      if (!page) break;
      page.keys.filter(key => !hasExact || key.key !== text).forEach(key => found.set(idOf(key), key));
      [this.#cursor, this.hasMore] = [page.cursor, Boolean(page.cursor)];
    } while (this.hasMore && (largest || found.size < PAGE) && Date.now() < until);
    const keys = [...found.values()].sort((a, b) => NAMES.compare(idOf(a), idOf(b)));
    if (largest) this.#largest = keys.sort((a, b) => b.bytes - a.bytes).slice(0, PAGE);
    return { keys: largest ? this.#largest : [...exact, ...keys], error };
  }

  /** @param {Parameters} parameters */
  async #list(parameters) {
    const { db, type } = this.wanted;
    const { keys, cursor } = await this.read(`v1/keys?${queryOf({ db, type, ...parameters })}`);
    return { keys: keys.map(key => ({ ...key, db })), cursor };
  }
}
