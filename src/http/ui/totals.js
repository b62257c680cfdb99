// The totals of all nodes, and the running operations.

import { at, fill, say, sayOrHide } from './page.js';
import { bytes, count, span, usage } from './units.js';

/**
 * @typedef {{nodes: number, answering: number, keys: number, bytes: number, max_bytes: number | null,
 *   requests_per_second: number, connections: number, partial: boolean}} Totals
 * @typedef {{description: string, node: string, bytes_done: number, bytes_left: number | null, idle_ms: number,
 *   stalled: boolean, problem: string | null}} Operation
 */

/** @param {Totals} totals */
export function showTotals(totals) {
  say(at('total-nodes'), `${totals.answering} of ${totals.nodes}`);
  at('total-nodes')?.classList.toggle('bad', totals.answering < totals.nodes);
  say(at('total-keys'), count(totals.keys));
  say(at('total-bytes'), usage(totals.bytes, totals.max_bytes));
  say(at('total-requests'), `${count(totals.requests_per_second)}/s`);
  say(at('total-connections'), count(totals.connections));
  sayOrHide(at('totals-note'), totals.partial && 'These totals are partial, because the figures of some nodes are missing.');
}

/** @param {Operation[]} operations */
export function showOperations(operations) {
  at('operations')?.toggleAttribute('hidden', !operations.length);
  fill(at('operation-rows'), operations.map(operation => [
    operation.description,
    operation.node,
    { tag: 'span', className: operation.stalled ? 'warn' : '', text: progress(operation) },
  ]));
}

/** @param {Operation} operation */
function progress({ bytes_done: done, bytes_left: left, idle_ms: idle, stalled, problem }) {
  if (stalled) return `! stalled: ${problem ?? `no progress for ${span(idle)}`}`;
  if (left !== null) return `${bytes(done)} done, about ${bytes(left)} left`;
  return done ? `${bytes(done)} done` : 'running';
}
