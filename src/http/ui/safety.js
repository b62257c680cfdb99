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
  const lines = also.map(other => [other.sentence, asSentence(other.reason), other.next, other.run].filter(Boolean).join('\n'));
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

const NOTHING = 'nothing is lost';
/** By the weakest guarantee: when a write is acknowledged, what a killed process loses, and what a power cut loses. */
const GUARANTEES = {
  unknown: [NONE, NONE, NONE],
  memory: ['when one server has it in memory', 'writes can be lost', 'writes can be lost'],
  'quorum-memory': ['when most nodes have it in memory', `${NOTHING} while most nodes run`, 'everything is lost'],
  os: ['when the operating system has it', NOTHING, 'the last writes can be lost'],
  disk: ['when it is on the disk', NOTHING, NOTHING],
  quorum: ['when it is on the disks of most nodes', NOTHING, NOTHING],
};
const ONE_DISK = ['when it is on one disk', 'a failover can lose the last writes', 'a failover can lose the last writes'];

export function showFacts({ verdict, durability, isMember }) {
  const { fsync, unsynced_bytes: unsynced } = durability;
  const [level, killed, power] = verdict.guarantee === 'disk' && isMember ? ONE_DISK : GUARANTEES[verdict.guarantee];
  const isAllLost = fsync === 'off' && !isMember;
  say(at('level'), level === NONE ? NONE : `${level} (fsync ${fsync})`);
  say(at('killed'), isAllLost ? 'everything is lost' : killed);
  const atRisk = verdict.guarantee === 'os' && unsynced ? `${bytes(unsynced)} of writes are lost` : power;
  say(at('power'), isAllLost ? 'everything is lost' : atRisk);
  const margin = verdict.survives_failures ? 'writes continue' : 'writes can stop';
  say(at('margin'), verdict.writes ? margin : NONE);
  say(at('snapshot'), fsync === 'off' ? 'none is taken' : ago(durability.last_snapshot_at));
  say(at('backup'), ago(durability.last_backup_at));
  const { ms, bytes: toRead } = durability.replay_estimate;
  const withoutLog = isAllLost ? 'a moment, and loses all data' : 'as long as a copy from the others';
  say(at('restart'), fsync === 'off' ? withoutLog : `about ${span(Math.max(ms, 1))} (${bytes(toRead)})`);
  at('facts').hidden = false;
}

const ago = instant => (instant ? `${span(Math.max(now() - instant, 0))} ago` : 'none so far');

/** Removes the facts: they were true earlier, and may be wrong now. */
export function hideFacts() {
  at('facts').querySelectorAll('dd').forEach(fact => say(fact, NONE));
}
