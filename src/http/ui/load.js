// The hot keys, the slow requests, and the SSD tier.

import { openKey } from './keys.js';
import { oneLine, readable } from './value.js';
import { at, fill, sayOrHide, say } from './page.js';
import { bytes, moment, percent, span } from './units.js';

const SHOWN = 8;

export function showHot({ keys }) {
  const shown = keys.slice(0, SHOWN);
  fill(at('hot').tBodies[0], shown.map(key => [
    { tag: 'button', type: 'button', className: 'key', text: readable(key), data: { key: key.key64 ?? '', name: key.key ?? '', db: key.db } },
    percent(key.share) + (key.db ? `, in database ${key.db}` : '') + (key.copied ? ', copied here' : ''),
  ]));
  at('hot').hidden = !shown.length;
  sayOrHide(at('hot-none'), shown.length ? keys.length > SHOWN && `These are the ${SHOWN} hottest.` : 'There are no hot keys.');
}

at('hot').addEventListener('click', ({ target }) => {
  const { key, name, db } = target.closest('button')?.dataset ?? {};
  if (key || name) openKey(key ? { key64: key, db } : { key: name, db });
});

/** `slow` is null without the right to read it. */
export function showSlow(slow) {
  const shown = slow?.requests.slice(0, SHOWN) ?? [];
  fill(at('slow').tBodies[0], shown.map(({ at: when, us, command, client }) => [
    { tag: 'span', className: 'key line', text: oneLine(command.join(' ')), title: `${oneLine(command.join(' '))}\nfrom ${client}` },
    span(us / 1000),
    moment(when * 1000),
  ]));
  at('slow').hidden = !shown.length;
  say(at('slow-note'), slow?.slower_than_us ? `over ${span(slow.slower_than_us / 1000)}` : '');
  const none = slow ? 'There are none.' : 'To see them, use a key with the role admin: they contain parts of commands.';
  sayOrHide(at('slow-none'), shown.length ? slow.requests.length > SHOWN && `These are the newest ${SHOWN}.` : none);
}

/** `tier` is undefined on a server without one. */
export function showTier(tier) {
  at('tier').hidden = !tier;
  if (!tier) return;
  say(at('tier-resident'), `${bytes(tier.resident_bytes)} of ${bytes(tier.max_resident_bytes)}`);
  say(at('tier-unspillable'), `${bytes(tier.unspillable_bytes)} of ${bytes(tier.max_unspillable_bytes)}`);
  say(at('tier-cold'), `${bytes(tier.cold_bytes)} in a file of ${bytes(tier.file_bytes)}`);
  const times = `mean ${span(tier.cold_read_mean_us / 1000)}, p99 ${span(tier.cold_read_p99_us / 1000)}`;
  say(at('tier-reads'), tier.cold_reads ? `${tier.cold_reads.toLocaleString('en')}: ${times}` : 'none');
}
