// Polls the server every two seconds and updates the page. Pauses while the page is hidden.

import { Refused, Silent, hasSecret, read, setSecret } from './api.js';
import { showHistory } from './charts.js';
import { forgetKeys, showItems } from './keys.js';
import { showHot, showSlow, showTier } from './load.js';
import { showNodes, showScope } from './nodes.js';
import { at, keepingPlace, say } from './page.js';
import { hideFacts, showFacts, showVerdict } from './safety.js';
import { showSizing } from './sizing.js';
import { showOperations, showTotals } from './totals.js';
import { clock, span } from './units.js';
import { judge } from './verdict.js';

const EVERY_MS = 2_000;

let timer = null;
/** Counts polls and pauses. A late reply to an earlier poll is dropped. */
let generation = 0;
let isPaused = false;
/** The server requires a key. Polling stops, because the server counts each wrong key as a guess. */
let isLocked = false;
/** Time of the last complete reply. */
let heardAt = null;
/** Addresses of the replicas that were connected since the page was opened. */
const replicas = new Set();
/** The key does not permit reading the slow requests. */
let isLimited = false;

function cancelPoll() {
  clearTimeout(timer);
  generation += 1;
}

async function look() {
  cancelPoll();
  const own = generation;
  try {
    const replies = await poll();
    if (own !== generation) return;
    keepingPlace(() => show(replies));
    heardAt = Date.now();
  } catch (error) {
    if (own !== generation) return;
    keepingPlace(() => showFailure(error));
  }
  if (!isPaused && !isLocked && !document.hidden) timer = setTimeout(look, EVERY_MS);
}

async function poll() {
  // A failing server replies with 503 and its checks.
  const health = await read('health').catch(error => {
    if (error.body?.checks) return error.body;
    throw error;
  });
  // Before the others: a wrong key should count as one guess, not as five.
  const stats = await read('v1/stats');
  const [overview, durability, history, hot, slow] = await Promise.all([
    read('cluster/overview'), read('v1/durability'), read('v1/history'), read('v1/hotkeys'), slowRequests(),
  ]);
  return { health, stats, overview, durability, history, hot, slow };
}

function show({ health, stats, overview, durability, history, hot, slow }) {
  const isMember = stats.server.acks !== null;
  const facts = { verdict: overview.verdict, durability, isMember, lost: isMember ? [] : lost(stats.replication), here: location.origin };
  showVerdict(judge(facts));
  at('unlock').hidden = true;
  at('forget').hidden = !hasSecret();
  at('rest').hidden = false;
  say(at('name'), health.node_id);
  say(at('server'), `version ${health.version}, up for ${span(health.uptime_seconds * 1000)}`);
  showFacts(facts);
  showOverview(overview);
  showHistory(history, stats.entries.max_bytes, Boolean(stats.tier));
  showSizing(stats.prediction, stats.entries, overview.autoscale);
  showHot(hot);
  showSlow(slow);
  showTier(stats.tier);
  showItems(stats.entries, overview.sets.length > 1, stats.server.key_prefix ?? '');
}

/** Without an overview its sections are hidden, because old roles and states could contradict the verdict. */
function showOverview(overview) {
  at('totals').hidden = at('nodes').hidden = !overview;
  showOperations(overview?.operations ?? []);
  if (!overview) return;
  showTotals(overview.totals);
  showNodes(overview);
  showScope(overview);
}

async function slowRequests() {
  if (isLimited) return null;
  return read('v1/slow').catch(error => {
    if (error.status !== 403) throw error;
    isLimited = true;
    return null;
  });
}

/** Replicas that have disconnected. The server only lists connected ones, so this page remembers them. */
function lost({ replicas: connected }) {
  const urls = connected.map(({ url }) => url);
  urls.forEach(url => replicas.add(url));
  return [...replicas].filter(url => !urls.includes(url));
}

function showFailure(error) {
  if (error instanceof Refused && error.status === 401) return askForKey();
  const since = heardAt ? `The rest of this page is from ${clock(heardAt)}.` : '';
  if (error.code === 'recovering') {
    showVerdict([{ level: 'none', sentence: 'The server is starting: it loads its data.', next: error.message }]);
  } else if (error instanceof Silent) {
    const next = `${error.message}. Check that the server runs, and that you can reach it. ${since}`;
    showVerdict([{ level: 'bad', sentence: 'The server does not answer.', next }]);
  } else {
    showVerdict([{ level: 'warn', sentence: 'The server returns an error.', next: `${error.message}. ${since}` }]);
  }
  hideFacts();
  showOverview(null);
}

function askForKey() {
  isLocked = true;
  forgetKeys();
  const wrong = 'It does not accept this key. A password of --requirepass works only on the Redis port. ' +
    'Start the server with --admin-key-file and enter the key in that file, or ask its operator for an API key.';
  const next = hasSecret() ? wrong : 'Enter the key of --admin-key-file, or an API key. The role read is enough to look around.';
  showVerdict([{ level: 'none', sentence: 'This server requires a key.', next }]);
  at('facts').hidden = true;
  at('rest').hidden = true;
  at('unlock').hidden = false;
  at('secret').focus();
}

at('unlock').addEventListener('submit', event => {
  event.preventDefault();
  setSecret(at('secret').value.trim());
  at('secret').value = '';
  isLimited = isLocked = false;
  look();
});

at('forget').addEventListener('click', () => {
  setSecret(null);
  location.reload();
});

at('pause').addEventListener('click', () => {
  isPaused = !isPaused;
  say(at('pause'), isPaused ? 'Continue' : 'Pause');
  if (isPaused) cancelPoll();
  else look();
});

document.addEventListener('visibilitychange', () => {
  if (!document.hidden && !isPaused && !isLocked) look();
});

look();
