// The browser for keys: finds them, shows one, saves and deletes it, and says why one is gone.
//
// A change is sent with the version that was shown (`If-Match`), so it cannot silently overwrite the change of another client.

import { LONG_MS, now, read, send } from './api.js';
import { ask, dismiss } from './dialog.js';
import { at, fill, make, say, sayOrHide } from './page.js';
import { Search, queryOf } from './search.js';
import { bytes, count, moment, span } from './units.js';
import { collectionType, elementLine, hexDump, key64, prettyJson, readable, textOf } from './value.js';

/** Bytes of a value that are shown. */
const SHOWN_MAX = 1 << 20;
const HEX_MAX = 64 << 10;

let listed = { search: null, keys: [] };
let itemsBefore = null;
/** The prefix that the API key is limited to. */
let allowed = '';
/**
 * The open key: `key` or `key64`, `version`, `type`, `expiresAt`, `bytes`, `isWhole`, `isText`, and a collection's `page` and next
 * `cursor`. `storedText` is the content of the editor without a draft. After a refused save, `conflict` has the server's `version`.
 */
let entry = null;
/** The key, with its `draft`, that was being edited when the server refused the API key. */
let suspended = null;

/**
 * Lists the keys when the page is opened, when the first key appears, and when the limits of the API key change. `items`: number
 * of keys. `databases` and `prefix`: those limits.
 */
export function showItems({ items, databases }, isPart, prefix) {
  const limit = prefix ? `; your API key covers those that begin with ${prefix}` : '';
  say(at('keys-note'), `${count(items)}${isPart ? ' in the replica set of this node; a search covers all sets' : ''}${limit}`);
  const choice = at('database');
  const isOther = [...choice.options].map(option => option.value).join() !== databases.map(({ db }) => db).join();
  if (isOther) choice.replaceChildren(...databases.map(({ db }) => make('option', { value: db })));
  databases.forEach(({ db, items }, number) => say(choice.options[number], `Database ${db}${items ? ` (${count(items)})` : ''}`));
  if (isOther || prefix !== allowed || (itemsBefore === 0 && items > 0)) {
    if (prefix !== allowed) at('prefix').value = allowed = prefix;
    if (!databases[choice.selectedIndex].items) choice.value = databases.find(({ items }) => items)?.db ?? choice.value;
    beginSearch();
  }
  if (suspended) loadKey(suspended);
  else if (itemsBefore === null) followLink();
  suspended = null;
  itemsBefore = items;
  if (entry?.bytes) showExpiry();
}

/** Removes all that was read with an API key, because the next one may permit less. A draft returns if that one can read its key. */
export function forgetKeys() {
  if (hasDraft()) suspended = { ...entry, draft: at('entry-text').value };
  closeEntry();
  [listed, itemsBefore, allowed] = [{ search: null, keys: [] }, null, null];
  fill(at('found').tBodies[0], []);
  sayOrHide(at('gone'), '');
}

/** Every change of the open key passes here, so that neither the value nor a question of the last one stays. */
function setEntry(next) {
  entry = next;
  dismiss();
  at('entry-text').value = at('entry-shown').textContent = '';
}

function closeEntry() {
  setEntry(null);
  at('entry').hidden = true;
  at('no-entry').hidden = false;
}

const hasDraft = () => entry?.storedText != null && at('entry-text').value !== entry.storedText;

/** Whether the open key may be closed. Asks if that loses a draft. */
const mayLeave = () => !hasDraft() || ask({
  title: `Discard your changes to ${fullName(entry)}?`, text: 'They are not saved.', yes: 'Discard', no: 'Keep editing',
});

addEventListener('beforeunload', event => hasDraft() && event.preventDefault());

/** The key is in the fragment, which browsers send to no server. */
const linkTo = key => `#${queryOf({ db: key.db, key: key.key, key64: key.key64 })}`;

/** Opens the key that the address of the page names. */
async function followLink() {
  const { db = '0', key, key64: encoded } = Object.fromEntries(new URLSearchParams(location.hash.slice(1)));
  if (!key && !encoded) return;
  if (!(await mayLeave())) return entry && history.replaceState(null, '', linkTo(entry));
  if (!key && !/^([\w-]{4})*([\w-]{2,3})?$/.test(encoded)) return openBrokenLink();
  if (at('database').value !== db && [...at('database').options].some(({ value }) => value === db)) {
    at('database').value = db;
    beginSearch();
  }
  loadKey(key ? { key, db } : { key64: encoded, db });
}

function openBrokenLink() {
  setEntry(null);
  showTitle('This link is broken');
  showGone('Its key64 is not base64url.');
}

addEventListener('hashchange', () => itemsBefore !== null && followLink());

function beginSearch() {
  // A search that is wider than the API key would be refused.
  if (allowed.startsWith(at('prefix').value)) at('prefix').value = allowed;
  const [text, db, type, order] = ['prefix', 'database', 'type', 'order'].map(id => at(id).value);
  const wanted = { text, db, type, largest: order === 'largest' };
  find(new Search(wanted, allowed, read));
}

at('find').addEventListener('submit', event => {
  event.preventDefault();
  beginSearch();
});
at('find').addEventListener('change', ({ target }) => target.matches('select') && beginSearch());
// An open key would pass for the one of the same name in the new database.
at('database').addEventListener('change', async () => {
  if (await mayLeave()) {
    closeEntry();
    history.replaceState(null, '', '#keys');
  } else if (entry) {
    at('database').value = entry.db ?? '0';
    beginSearch();
  }
});
at('first').addEventListener('click', beginSearch);
at('more').addEventListener('click', () => find(listed.search));
at('found').addEventListener('click', ({ target }) => {
  const button = target.closest('button');
  if (button) openKey(listed.keys[button.dataset.number]);
});

/** Shows the next page of a search. */
async function find(search) {
  const isFirst = search !== listed.search;
  listed.search = search;
  at('more').disabled = true;
  const found = await search.next();
  // Another search has begun in the meantime.
  if (listed.search !== search) return;
  listed = { search, isFirst, ...found };
  showList();
  at('more').disabled = false;
  at('first').hidden = isFirst;
  at('gone').hidden = true;
}

at('why').addEventListener('click', async () => {
  const key = at('prefix').value;
  if (!key) return at('prefix').focus();
  sayOrHide(at('gone'), 'Searching the log …');
  const { explanation } = await explain({ key, db: at('database').value });
  if (at('gone').hidden) return;
  say(at('gone'), explanation);
  at('gone').focus();
});

function showList() {
  const { keys, error, isFirst, search: { hasMore, wanted } } = listed;
  fill(at('found').tBodies[0], keys.map((key, number) => [
    {
      tag: 'button', type: 'button', className: 'key',
      text: readable(key), data: { number }, ariaCurrent: isOpen(key) ? 'true' : null,
    },
    key.length == null ? bytes(key.bytes) : `${collectionType(key.content_type)} of ${count(key.length)}, ${bytes(key.bytes)}`,
    expires(key.expires_at),
  ]));
  at('found').hidden = !keys.length;
  const isPartial = keys.length && !wanted.largest && (hasMore || !isFirst);
  sayOrHide(at('found-part'), isPartial && 'This list is partial. Each page is sorted by itself, so a missing key may be on another page.');
  at('more').hidden = !hasMore || error?.status === 403;
  say(at('more'), wanted.largest || !keys.length ? 'Search further' : 'Next page');
  const isEmpty = !keys.length && !hasMore && !wanted.text && !itemsBefore;
  const noMatch = isFirst ? `No key in database ${wanted.db} matches.` : 'No further key matches.';
  const none = isEmpty ? 'There are no keys yet. Store one:' : noMatch;
  const partly = keys.length ? wanted.largest && 'These are the largest so far.' : 'No match so far, but there are more keys to search.';
  sayOrHide(at('found-none'), error ? `${keys.length ? 'More' : 'The'} keys cannot be listed: ${error.message}` : hasMore ? partly : !keys.length && none);
  sayOrHide(at('found-run'), isEmpty ? `curl -X PUT -d hello ${new URL('v1/keys/greeting', location)}` : '');
}

const fullName = key => readable(key) + (Number(key.db) ? ` in database ${key.db}` : '');
const isOpen = key => entry !== null && path(key) === path(entry);
const expires = instant => (instant == null ? 'never' : `in ${span(Math.max(instant - now(), 0))}`);
const path = (key, more = {}, route = 'keys64') => `v1/${route}/${key64(key)}?${queryOf({ db: key.db, ...more })}`;

/** What happened to a key. If it is gone, the server searches its log, which can take a while. */
const explain = key => read(path(key, {}, 'explain64'), LONG_MS).catch(error => ({ explanation: error.message }));

/** Opens a key, given as `key` or `key64`, unless the user keeps a draft. */
export async function openKey(key) {
  if (await mayLeave()) await loadKey(key);
}

/** `cursor`: at this page of its collection. A `draft` of that `version` replaces the text. */
async function loadKey({ key, key64: encoded, db, draft, version }, cursor = null) {
  setEntry({ key, key64: encoded, db });
  const opened = entry;
  showList();
  history.replaceState(null, '', (at('entry-link').href = linkTo(entry)));
  showTitle(fullName(entry));
  try {
    const { state, explanation } = await explain(entry);
    if (opened !== entry) return;
    if (state !== 'present') return showGone(explanation);
    const page = cursor => send(path(opened, { cursor }), { limit: LONG_MS });
    let reply = await page(cursor);
    if (!cursor && collectionType(reply.headers.get('content-type')) === 'stream') reply = await page('newest');
    const value = await begin(reply);
    if (opened !== entry) return;
    Object.assign(entry, value, { version: reply.headers.get('etag'), type: reply.headers.get('content-type') });
    entry.cursor = /cursor=([^&>]+)/.exec(reply.headers.get('link'))?.[1];
    entry.expiresAt = deadlineOf(reply);
    showEntry();
    if (draft != null && !whyFixed('text')) resumeDraft(draft, version);
  } catch (error) {
    if (opened === entry) showGone(error instanceof DOMException ? `The value did not arrive within ${span(LONG_MS)}.` : error.message);
  }
}

function deadlineOf(reply) {
  const instant = [...reply.headers].find(([name]) => name.endsWith('-expires-at'))?.[1];
  return instant ? Number(instant) : null;
}

/** The draft keeps the version that it was made from, so a change in the meantime is a conflict. */
function resumeDraft(draft, version) {
  at('entry-text').value = draft;
  showVersion(version);
  [...views()].find(choice => choice.value === 'text').click();
}

function showTitle(title) {
  say(at('entry-title'), title);
  at('entry').hidden = false;
  at('no-entry').hidden = true;
  // The value of the previous key must not appear below the new name.
  at('entry-body').hidden = at('entry-said').hidden = true;
  at('entry-title').focus();
}

at('entry-more').addEventListener('click', () => loadKey(entry, entry.cursor));

/** Reads a value up to the limit: a very large one would block the browser. */
async function begin(reply) {
  const reader = reply.body.getReader();
  const pieces = [];
  let length = 0;
  for (;;) {
    const { done, value } = await reader.read();
    if (done) break;
    pieces.push(value);
    length += value.length;
    if (length > SHOWN_MAX) {
      await reader.cancel();
      break;
    }
  }
  const isWhole = length <= SHOWN_MAX;
  return { bytes: new Uint8Array(await new Blob(pieces).arrayBuffer()).subarray(0, SHOWN_MAX), isWhole };
}

function showGone(why) {
  at('entry-body').hidden = true;
  sayOrHide(at('entry-said'), why);
}

function showEntry() {
  const text = textOf(entry.bytes, entry.isWhole);
  entry.isText = text !== null;
  at('entry-body').hidden = false;
  sayOrHide(at('entry-said'), '');
  const page = (entry.page = collectionType(entry.type) && entry.isWhole ? JSON.parse(text) : null);
  const size = `${entry.isWhole ? '' : 'more than '}${bytes(entry.bytes.length)}`;
  say(at('entry-size'), page ? `${count(page.length)} element${page.length === 1 ? '' : 's'}` : size);
  say(at('entry-type'), collectionType(entry.type) ?? entry.type);
  at('entry-more').hidden = !entry.cursor;
  say(at('entry-more'), page?.type === 'stream' ? 'Older entries' : 'Next elements');
  const groups = page?.groups ?? [];
  fill(at('groups').tBodies[0], groups.map(({ name, consumers, pending, lag }) => [name, ...[consumers, pending, lag].map(count)]));
  at('groups').hidden = !groups.length;
  showExpiry();
  showVersion(entry.version);
  at('entry-text').value = page?.elements.map(element => elementLine(element, moment)).join('\n') ?? text ?? '';
  entry.storedText = at('entry-text').value;
  const isJson = text !== null && /^\s*[{[]/.test(text) && prettyJson(text) !== null;
  for (const choice of views()) {
    choice.disabled = choice.value === 'text' ? text === null : choice.value === 'json' && !isJson;
    choice.checked = choice.value === (text === null ? 'hex' : isJson && !page ? 'json' : 'text');
  }
  showView();
}

function showVersion(version) {
  entry.version = version;
  say(at('entry-version'), version?.match(/\d+/)?.[0] ?? 'none');
  entry.conflict = null;
  at('overwrite').hidden = true;
}

function showExpiry() {
  const { expiresAt } = entry;
  const left = expiresAt > now() ? `${expires(expiresAt)},` : 'expired';
  say(at('entry-expires'), expiresAt === null ? 'never' : `${left} at ${moment(expiresAt)}`);
}

const views = () => document.querySelectorAll('input[name=view]');
views().forEach(choice => choice.addEventListener('change', showView));

function showView() {
  const view = [...views()].find(choice => choice.checked).value;
  const [text, shown] = [at('entry-text'), at('entry-shown')];
  text.hidden = view !== 'text';
  shown.hidden = view === 'text';
  if (view === 'json') say(shown, prettyJson(entry.page ? textOf(entry.bytes) : text.value) ?? text.value);
  if (view === 'hex') say(shown, hexDump(entry.bytes.subarray(0, HEX_MAX)));
  const obstacle = whyFixed(view);
  text.readOnly = Boolean(obstacle);
  at('save').hidden = Boolean(obstacle);
  at('overwrite').hidden = Boolean(obstacle) || !entry.conflict;
  say(at('entry-hint'), leftOut(view) + obstacle);
}

function leftOut(view) {
  const dump = view === 'hex' && entry.bytes.length > HEX_MAX ? `The dump has only the first ${bytes(HEX_MAX)}. ` : '';
  return dump + (entry.page?.more_groups ? `Only the first ${entry.page.groups.length} consumer groups are listed. ` : '');
}

function whyFixed(view) {
  if (entry.page) {
    const { complete, elements, length } = entry.page;
    const part = complete ? '' : `This page has ${count(elements.length)} of ${count(length)}. `;
    return `${part}Elements are changed on the Redis port.`;
  }
  if (!entry.isWhole) return 'Only the beginning is shown, so the value cannot be changed here.';
  if (!entry.isText) return 'The value is not text, so it cannot be changed here.';
  if (entry.bytes.includes(13)) return 'Browsers remove carriage returns, so this value cannot be changed here.';
  return view === 'text' ? '' : 'To change the value, choose Text.';
}

/** Reports the result of a change to `changed`, if that key is still open. */
function report(changed, text) {
  if (changed !== entry) return;
  sayOrHide(at('entry-said'), text);
  at('entry-said').focus();
}

/** Describes the failure of a change. Only a refusal proves that it has not happened. */
function failure(done, { status, message }) {
  const isRefused = status < 500 || status === 503 || status === 507;
  return isRefused ? `Not ${done}: ${message}` : `It may or may not have been ${done}, so open the key again: ${message}`;
}

const SAVED = 'Saved.';

at('entry-text').addEventListener('input', () => at('entry-said').textContent === SAVED && sayOrHide(at('entry-said'), ''));
at('save').addEventListener('click', () => save(entry, { 'If-Match': entry.version }, { keepttl: true }));

/** Stores the text of the editor, if the `condition` holds. `lifetime` has the parameters for its TTL. */
const save = (saved, condition, lifetime) => whileBusy(async () => {
  const text = at('entry-text').value;
  const headers = { 'Content-Type': saved.type, ...condition };
  try {
    const reply = await send(path(saved, lifetime), { method: 'PUT', body: text, headers, limit: LONG_MS });
    if (saved !== entry) return;
    Object.assign(entry, { storedText: text, bytes: new TextEncoder().encode(text), expiresAt: deadlineOf(reply) });
    say(at('entry-size'), bytes(entry.bytes.length));
    listed.keys.filter(isOpen).forEach(key => Object.assign(key, { bytes: entry.bytes.length, expires_at: entry.expiresAt }));
    showList();
    showVersion(reply.headers.get('etag'));
    showExpiry();
    report(saved, hasDraft() ? 'Saved, except for what you have typed since.' : SAVED);
  } catch (error) {
    if (error.status !== 412) return report(saved, failure('saved', error));
    const conflict = await conflictOf(saved, error);
    if (saved !== entry) return;
    entry.conflict = conflict;
    say(at('overwrite'), conflict.version ? 'Overwrite' : 'Create again');
    showView();
    showExpiry();
    const advice = conflict.version ? 'Overwrite it, or copy your text and open the key again to see the change.' : 'You can create it again.';
    report(saved, `Not saved: ${conflict.what}. ${advice}`);
  }
});

/** Why the server no longer has the version of `key` that was shown. `version` is its present one, or null if it is gone. */
async function conflictOf(key, { version }) {
  if (version) return { version, what: 'another client has changed this key' };
  const { state } = await explain(key);
  const causes = { expired: 'this key has expired', evicted: 'this key was evicted', deleted: 'another client has deleted this key' };
  return { version, hasExpired: state === 'expired', what: causes[state] ?? 'this key is gone' };
}

at('overwrite').addEventListener('click', async () => {
  const [key, { version, hasExpired }] = [entry, entry.conflict];
  if (version) {
    const text = 'The value of the other client is lost. The key keeps the TTL that it has now.';
    const question = { title: `Overwrite ${fullName(key)}?`, text, yes: 'Overwrite', no: 'Keep it' };
    if (await ask(question)) save(key, { 'If-Match': version }, { keepttl: true });
  } else {
    const deadline = !hasExpired && key.expiresAt > now() ? key.expiresAt : null;
    const text = deadline ? `The new key expires at ${moment(deadline)}, as the old one would have.` : 'The new key will never expire.';
    const question = { title: `Create ${fullName(key)} again?`, text, yes: 'Create', no: 'Cancel' };
    if (await ask(question)) save(key, { 'If-None-Match': '*' }, { expires_at: deadline });
  }
});

at('delete').addEventListener('click', async () => {
  const key = entry;
  const question = { title: `Delete ${fullName(key)}?`, text: 'It cannot be brought back.', yes: 'Delete', no: 'Keep it' };
  if (await ask(question)) remove(key);
});

const remove = deleted => whileBusy(async () => {
  try {
    await send(path(deleted), { method: 'DELETE', headers: { 'If-Match': deleted.version }, limit: LONG_MS });
    listed.keys = listed.keys.filter(key => path(key) !== path(deleted));
    if (listed.search) showList();
    deleted.storedText = null;
    if (deleted === entry) at('entry-body').hidden = true;
    report(deleted, 'Deleted.');
  } catch (error) {
    if (error.status !== 412) return report(deleted, failure('deleted', error));
    const { version, what } = await conflictOf(deleted, error);
    report(deleted, `Not deleted: ${what}.${version ? ' Open it again.' : ''}`);
  }
});

/** Disables the buttons during a change, so that a second click does not repeat it. */
async function whileBusy(change) {
  const buttons = [at('save'), at('overwrite'), at('delete')];
  buttons.forEach(button => (button.disabled = true));
  await change();
  buttons.forEach(button => (button.disabled = false));
}
