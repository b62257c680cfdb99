// The nodes with their roles and states, and the hash slots of each replica set.

import { at, fill, make, say } from './page.js';
import { NONE, bytes, count, percent, span, usage } from './units.js';

const SLOTS = 16_384;
/** Colours of sets. They repeat after that. */
const COLOURS = 6;
/** Sign, level and name for people of each state. */
const STATES = {
  ready: ['✓', 'ok', 'ready'],
  up: ['✓', 'ok', 'up'],
  following: ['✓', 'ok', 'following'],
  copying: ['…', 'note', 'copying the data'],
  waiting: ['…', 'warn', 'waiting for a primary'],
  connecting: ['!', 'warn', 'cannot reach its primary'],
  refused: ['×', 'bad', 'does not follow its primary'],
  halted: ['×', 'bad', 'refuses writes'],
  removed: ['×', 'bad', 'was removed from its set'],
  broken: ['×', 'bad', 'broken'],
  silent: ['×', 'bad', 'does not answer'],
  unknown: ['', 'none', 'unknown'],
};

export function showNodes({ sets, spares }) {
  const table = at('node-table');
  const all = sets.flatMap(({ nodes }) => nodes);
  const isGrouped = sets.length > 1;
  const isMixed = new Set(all.map(({ version }) => version).filter(Boolean)).size > 1;
  while (table.tBodies.length > sets.length) table.tBodies[table.tBodies.length - 1].remove();
  sets.forEach(({ number, slots, nodes }, place) => {
    const body = table.tBodies[place] ?? table.appendChild(make('tbody'));
    const title = { tag: 'span', className: `set ${colour(number)}`, text: `Replica set ${number}, with ${percent(slots / SLOTS)} of the slots` };
    fill(body, [...(isGrouped ? [[title]] : []), ...nodes.map(node => row(node, isMixed))]);
    body.classList.toggle('grouped', isGrouped);
  });
  table.classList.toggle('no-zones', !all.some(({ zone }) => zone));
  say(at('nodes-note'), note(sets, spares));
  showRing(sets);
}

/** Other nodes report their addresses. Only a web address may become a link. */
const dashboardOf = url => (/^https?:/.test(url) ? `${url}/ui` : null);
const addressOf = url => url.replace(/^https?:\/\//, '');
/** All nodes without `--node-id` are called `local`, so they go by their addresses. */
const nameOf = ({ name, url }) => (name && name !== 'local' ? name : addressOf(url));

/** Names this node beside the figures that cover only it. On a replica, points to the primary. */
export function showScope({ sets, totals }) {
  const { nodes } = sets.find(set => set.nodes.some(node => node.self));
  const own = nodes.find(node => node.self);
  document.querySelectorAll('.own').forEach(label => say(label, totals.nodes > 1 ? ` of ${nameOf(own)}` : ''));
  const primary = nodes.find(({ role }) => role === 'primary');
  at('scope').hidden = !primary || primary === own;
  if (at('scope').hidden) return;
  const link = at('scope-primary');
  const href = dashboardOf(primary.url);
  say(link, nameOf(primary));
  if (href) link.href = href;
  else link.removeAttribute('href');
}

function note(sets, spares) {
  if (sets.some(({ nodes }) => nodes.length === 1 && nodes[0].role === 'primary')) {
    const what = sets.length > 1 ? 'A set of one node has no copy' : 'This node is alone';
    return `${what}: if its disk is lost, so is the data. Take backups, or add nodes.`;
  }
  return spares.length ? `Spares, which replace a lost node: ${spares.join(', ')}` : '';
}

/** `isMixed`: the nodes run different versions. */
function row(node, isMixed) {
  const { url, role, zone, state, problem, lag_ms: lag, resident_bytes: resident, requests_per_second: requests } = node;
  const [sign, level, meaning] = STATES[state] ?? ['', 'none', state];
  const [name, href] = [nameOf(node), node.self ? null : dashboardOf(url)];
  const about = [name !== addressOf(url) && addressOf(url), node.self && 'this node', isMixed && node.version];
  const condition = meaning + (lag ? `, ${span(lag)} behind` : '');
  const warns = problem && level !== 'bad';
  const data = usage(node.bytes, node.max_bytes);
  const detail = text => ({ tag: 'small', text: text ?? '' });
  return [
    [href ? { tag: 'a', href, text: name } : { tag: 'span', text: name }, detail(about.filter(Boolean).join(', '))],
    { tag: role === 'primary' ? 'b' : 'span', text: role ?? NONE },
    zone ?? NONE,
    [{ tag: 'span', className: warns ? 'warn' : level, text: `${warns ? '!' : sign} ${condition}` }, detail(problem)],
    resident == null ? data : [{ tag: 'span', text: bytes(resident) }, detail(`with the SSD ${data}`)],
    bytes(node.disk_room_bytes),
    requests == null ? NONE : `${count(requests)}/s`,
  ];
}

const colour = number => `set${(number - 1) % COLOURS}`;
let drawn;

function showRing(sets) {
  at('ring').hidden = sets.length < 2;
  if (at('ring').hidden) return;
  const all = JSON.stringify(sets.map(({ ranges }) => ranges));
  if (all === drawn) return;
  drawn = all;
  at('ring').querySelector('svg').replaceChildren(...sets.map(({ number, ranges }) => {
    const path = document.createElementNS('http://www.w3.org/2000/svg', 'path');
    path.setAttribute('class', colour(number));
    path.setAttribute('d', ranges.split(',').filter(Boolean).map(arc).join(''));
    return path;
  }));
}

/** The arc of a range such as `0-5460`. */
function arc(range) {
  const [first, last = first] = range.split('-').map(Number);
  const from = (first / SLOTS) * 2 * Math.PI;
  // An arc of a full circle would begin and end at the same point, and not be drawn.
  const to = Math.min(((last + 1) / SLOTS) * 2 * Math.PI, from + 6.283);
  const point = (radius, angle) => `${(radius * Math.sin(angle)).toFixed(2)} ${(-radius * Math.cos(angle)).toFixed(2)}`;
  const isLong = to - from > Math.PI ? 1 : 0;
  return `M${point(48, from)}A48 48 0 ${isLong} 1 ${point(48, to)}L${point(30, to)}A30 30 0 ${isLong} 0 ${point(30, from)}Z`;
}
