// The hit ratio that other amounts of memory would give, and the advice of the autoscaler.

import { at, fill, sayOrHide } from './page.js';
import { bytes, percent } from './units.js';

/** @typedef {{memory_factor: number, hit_ratio: number}} Point */

/**
 * @param {{curve: Point[], problem?: string}} prediction
 * @param {{max_bytes: number | null, max_items: number | null}} limits The prediction scales both.
 * @param {{reason: string, automatic: boolean} | null | undefined} advice
 */
export function showSizing({ curve, problem }, { max_bytes: limit, max_items: items }, advice) {
  sayOrHide(at('curve-none'), problem);
  sayOrHide(at('advice'), advice && `${advice.automatic ? 'Autoscaling' : 'Advice'}: ${advice.reason}`);
  at('curve')?.toggleAttribute('hidden', !curve.length);
  // Each point lies above the middle of its column.
  const places = curve.map(({ hit_ratio: ratio }, column) => `${((column + 0.5) / curve.length) * 100} ${95 - ratio * 90}`);
  at('curve-line')?.setAttribute('d', places.map((place, column) => `${column ? 'L' : 'M'}${place}`).join(''));
  at('curve-points')?.setAttribute('d', places.map(place => `M${place}h0`).join(''));
  const sizes = limit === null ? [] : [curve.map(({ memory_factor: factor }) => bytes(factor * limit))];
  const counts = items === null ? [] : [curve.map(({ memory_factor: factor }) => `${Math.floor(factor * items)} keys`)];
  fill(at('curve-values'), [...sizes, ...counts, curve.map(({ hit_ratio: ratio }) => percent(ratio))]);
}
