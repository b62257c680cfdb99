// Formats numbers for people. Sizes and time spans look like those in the server's log.

export const NONE = '–';

const whole = new Intl.NumberFormat('en', { maximumFractionDigits: 0 });
const short = new Intl.NumberFormat('en', { notation: 'compact', maximumFractionDigits: 1 });

/** `1,204`, `0.4`, `1.2M`. */
export function count(number) {
  if (number == null) return NONE;
  if (number >= 1e6) return short.format(number);
  return number >= 10 || Number.isInteger(number) ? whole.format(number) : String(+number.toFixed(1));
}

/** `412.5 MiB`. */
export function bytes(number) {
  if (number == null) return NONE;
  if (number < 1024) return `${whole.format(number)} ${number === 1 ? 'byte' : 'bytes'}`;
  const power = Math.min(Math.floor(Math.log2(number) / 10), 4);
  const value = number / 1024 ** power;
  return `${value >= 100 ? Math.round(value) : +value.toFixed(1)} ${['', 'KiB', 'MiB', 'GiB', 'TiB'][power]}`;
}

/** `1.4 MiB of 1 GiB`. The limit may be null. */
export const usage = (used, limit) => (limit == null ? bytes(used) : `${bytes(used)} of ${bytes(limit)}`);

/** A span in milliseconds: `0.12 ms`, `1.9 s`, `4 min`, `3 h`, `12 days`. */
export function span(ms) {
  if (ms == null) return NONE;
  const round = (value, unit) => `${value >= 10 ? Math.round(value) : +value.toPrecision(2)} ${unit}`;
  if (ms < 1000) return round(ms, 'ms');
  if (ms < 60e3) return round(ms / 1e3, 's');
  if (ms < 3600e3) return `${Math.floor(ms / 60e3)} min`;
  if (ms < 48 * 3600e3) return `${Math.floor(ms / 3600e3)} h`;
  return `${Math.floor(ms / 86400e3)} days`;
}

/** A part of a whole: `98.2 %`. */
export function percent(part) {
  if (part == null) return NONE;
  return `${+(part * 100).toFixed(1)} %`;
}

/** The time of day of an instant in milliseconds since 1970. */
export const clock = at => new Date(at).toLocaleTimeString('en-GB');

/** The day too, unless it is today. */
export function moment(at) {
  const date = new Date(at);
  const isToday = date.toDateString() === new Date().toDateString();
  return isToday ? clock(at) : `${date.toLocaleDateString('en-CA')} ${clock(at)}`;
}
