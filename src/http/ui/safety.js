// The first thing on the page: whether data is safe, and the facts behind the answer.

import { now } from './api.js';
import { at, make, say, sayOrHide } from './page.js';
import { NONE, bytes, span } from './units.js';

const SIGNS = { ok: '✓', note: 'i', warn: '!', bad: '×', none: '…' };

/** Shows verdicts, the first one large. The level `none` means that the state of the data is unknown. */
export function showVerdict([{ level, sentence, reason, next, run }, ...also]) {
  at('safety').dataset.level = level;
  say(at('sign'), SIGNS[level]);
  say(at('verdict'), sentence);
  sayOrHide(at('reason'), asSentence(reason));
  sayOrHide(at('next'), capital(next));
  sayOrHide(at('run'), run);
  const lines = also.map(other => [other.sentence, asSentence(other.reason), other.next, other.run].filter(Boolean).join(' '));
  if (lines.join() !== [...at('also').children].map(line => line.textContent).join()) {
    at('also').replaceChildren(...lines.map(text => make('li', { text })));
  }
  at('also').hidden = !lines.length;
  document.title = `${SIGNS[level]} ${sentence} · emberkeep`;
}

/** Messages of the server begin with a lower-case letter. */
const capital = text => text && text[0].toUpperCase() + text.slice(1);
/** A reason may begin with the name of a node, so it keeps its case. */
const asSentence = reason => reason && `The reason: ${reason.replace(/\.?$/, '.')}`;

const CONFIRMED = {
  always: 'when it is on the disk',
  interval: 'when the operating system has it. The sync follows within moments',
  never: 'when the operating system has it. The operating system syncs it later',
  off: 'at once. Nothing is written to the disk',
};

export function showFacts({ stats, durability, set }) {
  const { fsync, unsynced_bytes: unsynced } = durability;
  const [disks, nodes] = (stats.server.acks ?? '1/1').split('/');
  const where = nodes > 1 ? ` of ${disks} of ${nodes} nodes` : '';
  say(at('level'), `${CONFIRMED[fsync]}${where} (fsync ${fsync})`);
  say(at('killed'), fsync === 'off' ? 'everything is lost' : 'nothing is lost');
  const atRisk = unsynced ? `${bytes(unsynced)} of writes are lost` : 'nothing is lost';
  say(at('power'), { always: 'nothing is lost', off: 'everything is lost' }[fsync] ?? atRisk);
  showLag(stats.replication, set);
  say(at('snapshot'), fsync === 'off' ? 'none is taken' : ago(durability.last_snapshot_at));
  say(at('backup'), ago(durability.last_backup_at));
  const { ms, bytes: toRead } = durability.replay_estimate;
  say(at('restart'), fsync === 'off' ? 'a moment, and loses all data' : `about ${span(Math.max(ms, 1))} (${bytes(toRead)})`);
  at('facts').hidden = false;
}

function showLag({ role, staleness_ms: staleness, replicas }, set) {
  const isReplica = role === 'replica';
  say(at('lag-name'), isReplica ? 'This replica' : 'Replicas');
  if (isReplica) return say(at('lag'), staleness == null ? 'can have data of any age' : behind(staleness));
  const others = set?.nodes?.filter(node => node.role !== 'primary') ?? replicas;
  if (!others.length) return say(at('lag'), 'none');
  if (others.some(({ state }) => state === 'broken')) return say(at('lag'), 'not all are working');
  const worst = Math.max(...others.map(({ state, lag }) => (state === 'silent' ? Infinity : (lag?.ms ?? Infinity))));
  say(at('lag'), worst === Infinity ? 'not all are connected' : behind(worst));
}

const behind = ms => (ms ? `${span(ms)} behind` : 'up to date');

const ago = instant => (instant ? `${span(Math.max(now() - instant, 0))} ago` : 'none so far');

/** Removes the facts: they were true earlier, and may be wrong now. */
export function hideFacts() {
  at('facts').querySelectorAll('dd').forEach(fact => say(fact, NONE));
}
