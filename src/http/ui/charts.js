// Charts of the last minutes. The server keeps the history, so they are full when the page is opened.

import { at, fill, make, say } from './page.js';
import { bytes, clock, count, percent, span } from './units.js';

/** A chart covers the whole history, but not less than this. */
const SECONDS_MIN = 10;
/** Of a chart. More would be noise. */
const POINTS_MAX = 180;
/** Seconds between two points. It is the polling interval of this page, whose requests count too. */
const STEP_MIN = 2;
/** The current value covers these last seconds: that of one second fluctuates too much. */
const NOW_S = 5;
const HEIGHT = 40;

const rate = number => `${count(number)}/s`;
const latency = us => span(us == null ? null : us / 1000);

/** `label`: beside its value. `column`: its name in the table. `read`: its value in a part of the history. */
const line = (label, column, read) => ({ label, column, read });

const CHARTS = [
  {
    title: 'Requests', show: rate,
    lines: [
      line('', 'Requests', of => of.mean('requests')),
      line('errors', 'Errors', of => of.mean('errors')),
    ],
  },
  {
    title: 'Latency', show: latency,
    lines: [
      line('p50', 'Latency p50', of => of.mean('p50_us')),
      line('p99', 'Latency p99', of => of.max('p99_us')),
    ],
  },
  { title: 'Hit ratio', show: percent, top: 1, lines: [line('', 'Hit ratio', of => part(of.sum('hits'), of.sum('misses')))] },
  { title: 'Memory', show: bytes, isBytes: true, lines: [line('', 'Memory', of => of.max('memory_bytes'))] },
  { title: 'Disk sync', show: latency, lines: [line('p99', 'Sync p99', of => of.max('sync_p99_us'))] },
  {
    title: 'Removed', show: rate,
    lines: [
      line('evicted', 'Evicted', of => of.mean('evictions')),
      line('expired', 'Expired', of => of.mean('expired')),
    ],
  },
];

const part = (hits, misses) => (hits + misses ? hits / (hits + misses) : null);

/** The history from one second up to, but without, another. Seconds without a value are ignored. */
class Part {
  constructor(series, from, to) {
    this.values = name => series[name].slice(Math.max(from, 0), to).filter(value => value != null);
  }
  sum = name => this.values(name).reduce((sum, value) => sum + value, 0);
  mean = name => (this.values(name).length ? this.sum(name) / this.values(name).length : null);
  max = name => (this.values(name).length ? Math.max(...this.values(name)) : null);
}

let history = null;
/** Position of the pointer, from 0 to 1 of the width of a chart. */
let pointed = null;

const made = CHARTS.map(chart => {
  const lines = chart.lines.map((_, number) => svg('path', { class: `line line${number}` }));
  const area = svg('path', { class: 'area' });
  const cursor = svg('path', { class: 'cursor' });
  const limitLine = svg('path', { class: 'limit' });
  const ticks = [0, 1, 2].map(() => make('span'));
  const plot = svg('svg', { viewBox: `0 0 100 ${HEIGHT}`, preserveAspectRatio: 'none', role: 'img' }, area, limitLine, ...lines, cursor);
  const top = make('span', { className: 'top-of-scale' });
  const readings = chart.lines.map(({ label }, number) => ({
    value: make('b'),
    label: make('span', { className: `name name${number}`, text: label }),
  }));
  const legend = readings.map(({ value, label }) => make('span', {}, value, ' ', label));
  const figure = make(
    'figure', {},
    make('h3', { text: chart.title }), make('p', { className: 'readings' }, ...legend, top), make('div', { className: 'plot' }, plot),
    make('p', { className: 'axis' }, ...ticks),
  );
  plot.addEventListener('pointermove', event => point(event.offsetX / plot.clientWidth));
  plot.addEventListener('pointerleave', () => point(null));
  return { ...chart, figure, plot, area, paths: lines, cursor, limitLine, ticks, scale: top, readings };
});
at('charts').append(...made.map(({ figure }) => figure));

const memory = made.find(({ isBytes }) => isBytes);

const head = at('numbers').querySelector('tr');
const columns = CHARTS.flatMap(({ lines }) => lines.map(({ column }) => make('th', { scope: 'col', className: 'number', text: column })));
head.append(make('th', { scope: 'col', text: 'Minute until' }), ...columns);
at('numbers').addEventListener('toggle', drawTable);

/** `limit`: the memory that entries may take, in bytes, or null. */
export function showHistory(latest, limit, hasTier) {
  memory.limit = limit;
  say(memory.figure.firstChild, hasTier ? 'Memory and SSD' : 'Memory');
  history = latest;
  say(memory.readings[0].label, limit === null ? '' : `${percent((latest.series.memory_bytes.at(-1) ?? 0) / limit)} full`);
  draw();
  drawTable();
}

function point(where) {
  pointed = where;
  if (history) draw();
}

function draw() {
  const { series, end } = history;
  const known = series.requests.length;
  const covers = Math.max(known, SECONDS_MIN);
  const step = Math.max(STEP_MIN, Math.ceil(covers / POINTS_MAX));
  // Points cover the same seconds at each update, so the line moves and keeps its shape.
  const last = Math.floor(end / 1000);
  const begins = [];
  for (let from = known - 1 - (last % step); from > -step && from > known - covers - step; from -= step) begins.unshift(from);
  const x = second => ((second - (known - covers)) / covers) * 100;
  const chosen = pointed == null ? null : begins.findLast(begin => x(begin) <= pointed * 100) ?? begins[0];
  const now = chosen == null ? new Part(series, known - NOW_S, known) : new Part(series, chosen, chosen + step);
  const when = chosen == null ? `last ${span(covers * 1000)}` : `at ${clock(end - (known - 1 - chosen) * 1000)}`;
  say(at('activity-note'), when);
  for (const chart of made) {
    const values = chart.lines.map(({ read }) => begins.map(begin => read(new Part(series, begin, begin + step))));
    drawChart(chart, values, begins.map(begin => x(Math.min(begin + step, known))), Math.ceil(NOW_S / step));
    chart.ticks.forEach((tick, number) => say(tick, end ? clock(end - covers * 1000 * (1 - number / 2)) : ''));
    chart.cursor.setAttribute('d', chosen == null ? '' : `M${x(Math.min(chosen + step, known))} 0V${HEIGHT}`);
    chart.readings.forEach(({ value }, number) => say(value, chart.show(chart.lines[number].read(now))));
  }
}

function drawChart({ title, show, top, limit, limitLine, isBytes, lines, plot, area, paths, scale }, values, xs, gapMax) {
  const all = values.flat().filter(value => value != null);
  const most = limit ? Math.max(limit, ...all) : top ?? roundUp(Math.max(...all, 0), isBytes);
  const y = value => HEIGHT - (value / most) * (HEIGHT - 2) - 1;
  values.forEach((line, number) => paths[number].setAttribute('d', curve(line, xs, y, gapMax)));
  const [first] = values;
  area.setAttribute('d', lines.length === 1 && first.every(value => value != null) && first.length
    ? `${curve(first, xs, y, gapMax)}V${HEIGHT}H${xs[0]}Z` : '');
  limitLine.setAttribute('d', limit ? `M0 ${y(limit)}H100` : '');
  say(scale, limit ? `limit ${show(limit)}` : all.length ? show(most) : 'nothing yet');
  const said = lines.map(({ label }, number) => {
    const known = values[number].filter(value => value != null);
    const ends = known.length ? `between ${show(Math.min(...known))} and ${show(Math.max(...known))}` : 'nothing yet';
    return `${label} ${ends}`.trim();
  });
  plot.setAttribute('aria-label', `${title}: ${said.join(', ')}`);
}

/** A line through the points that have a value. It ends where more than `gapMax` have none; a point alone is a dot. */
function curve(values, xs, y, gapMax) {
  let last = -Infinity;
  return values.map((value, number) => {
    if (value == null) return '';
    const isNext = number - last <= gapMax;
    last = number;
    const place = `${xs[number].toFixed(2)} ${y(value).toFixed(2)}`;
    return isNext ? `L${place}` : `M${place}h0`;
  }).join('');
}

/** The next number that is easy to read, for bytes a power of two. */
function roundUp(value, isBytes) {
  if (isBytes) return 2 ** Math.ceil(Math.log2(Math.max(value, 1024)));
  const power = 10 ** Math.floor(Math.log10(Math.max(value, 1)));
  return [1, 1.5, 2, 3, 4, 5, 6, 8, 10].find(step => step * power >= value) * power;
}

/** The same numbers for each minute, for screen readers and for exact values. */
function drawTable() {
  if (!history || !at('numbers').open) return;
  const { series, end } = history;
  const rows = [];
  for (let to = series.requests.length; to > 0; to -= 60) {
    const minute = new Part(series, to - 60, to);
    const values = CHARTS.flatMap(({ show, lines }) => lines.map(({ read }) => show(read(minute))));
    rows.push([clock(end - (series.requests.length - to) * 1000), ...values]);
  }
  fill(at('numbers').querySelector('tbody'), rows);
}

function svg(tag, attributes, ...children) {
  const element = document.createElementNS('http://www.w3.org/2000/svg', tag);
  Object.entries(attributes).forEach(([name, value]) => element.setAttribute(name, value));
  element.append(...children);
  return element;
}
