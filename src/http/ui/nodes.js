// The nodes with their roles and states, and the hash slots of each replica set.

import { at, fill, make, say } from './page.js';
import { bytes, count, percent, span } from './units.js';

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
  broken: ['×', 'bad', 'broken'],
  silent: ['×', 'bad', 'does not answer'],
  unknown: ['', 'none', 'unknown'],
};

export function showNodes({ stats, set }) {
  const groups = set ? groupsOf(set) : [{ nodes: withoutSet(stats) }];
  const table = at('node-table');
  const parts = groups.flatMap(byZone);
  const isGrouped = parts.length > 1;
  while (table.tBodies.length > parts.length) table.tBodies[table.tBodies.length - 1].remove();
  parts.forEach(({ title, colour, nodes }, number) => {
    const body = table.tBodies[number] ?? table.appendChild(make('tbody'));
    const head = isGrouped ? [[{ tag: 'span', className: colour ? `set ${colour}` : '', text: title }]] : [];
    fill(body, [...head, ...nodes.map(row)]);
    body.classList.toggle('grouped', isGrouped);
  });
  say(at('nodes-note'), note(stats, set, groups));
  showRing(set?.cluster);
}

/** Splits the nodes of a set by their zones, if they have any. */
function byZone(group) {
  const zones = [...new Set(group.nodes.map(({ zone }) => zone ?? ''))].sort();
  if (!zones.some(Boolean)) return [group];
  return zones.map(name => {
    const nodes = group.nodes.filter(({ zone }) => (zone ?? '') === name);
    const title = `${name ? `Zone ${name}` : 'No zone'}${nodes.every(({ votes }) => votes === false) ? ', without votes' : ''}`;
    return { ...group, nodes, title: group.title ? `${group.title}. ${title}` : title };
  });
}

/** Sorts `node2` before `node10`. A node without a name goes by its address. */
export function byName(nodes) {
  return [...nodes].sort((one, other) => (one.id ?? one.url).localeCompare(other.id ?? other.url, 'en', { numeric: true }));
}

/** Other nodes report their addresses. Only a web address may become a link. */
const dashboardOf = url => (/^https?:/.test(url) ? `${url}/ui` : null);

/** On a replica, says that traffic and backups are its own, and points to the primary. */
export function showScope({ stats: { replication }, set }) {
  const isReplica = replication.role === 'replica';
  document.querySelectorAll('.own').forEach(label => say(label, isReplica ? ' of this node' : ''));
  const primary = set?.nodes ? set.nodes.find(({ role }) => role === 'primary') : replication.primary;
  at('scope').hidden = !isReplica || !primary;
  if (at('scope').hidden) return;
  const link = at('scope-primary');
  const href = dashboardOf(primary.url);
  say(link, primary.id ?? primary.url);
  if (href) link.href = href;
  else link.removeAttribute('href');
}

function note({ replication }, set, groups) {
  if (groups.some(({ nodes }) => nodes.length === 1)) {
    const what = set ? 'A set of one node has no copy' : 'This node is alone';
    return `${what}: if its disk is lost, so is the data. Take backups, or add nodes.`;
  }
  if (set?.spares?.length) return `Spares, which replace a lost node: ${set.spares.join(', ')}`;
  return replication.role === 'replica' && set?.nodes ? 'The dashboard of the primary shows the state of the other nodes.' : '';
}

function row({ id, url, role, state, lag, problem, zone }) {
  const [sign, level, meaning] = STATES[state ?? 'unknown'] ?? ['', 'none', state];
  const address = url.replace(/^https?:\/\//, '');
  const name = id && id !== address ? `${id} (${address})` : address;
  const size = zone && lag?.bytes ? ` and ${bytes(lag.bytes)}` : '';
  const behind = role !== 'primary' && lag?.ms ? `, ${span(lag.ms)}${size} behind` : '';
  const href = address === location.host ? null : dashboardOf(url);
  const text = `${meaning}${behind}${problem ? `: ${problem}` : ''}`;
  return [
    href ? { tag: 'a', href, text: name } : name,
    role ?? 'unknown',
    problem && level !== 'bad'
      ? { tag: 'span', className: 'warn', text: `! ${text}` }
      : { tag: 'span', className: level, text: `${sign} ${text}` },
  ];
}

/** This node, its primary and its replicas. */
function withoutSet({ log, replication: { role, primary, replicas, staleness_ms: ms } }) {
  const state = log.halted ? 'halted' : (primary?.state ?? 'ready');
  return [
    ...(primary ? [{ url: primary.url, role: 'primary', state: primary.state === 'connecting' ? 'silent' : 'up' }] : []),
    { url: location.origin, role, state, lag: { ms } },
    ...byName(replicas).map(({ url, lag }) => ({ url, role: 'replica', state: 'following', lag })),
  ];
}

/** The replica sets of a cluster. A node knows more about its own set than about the others. */
function groupsOf({ nodes, cluster }) {
  if (!cluster) return [{ nodes }];
  return cluster.sets.map(({ number, slots, nodes: known }) => ({
    title: `Set ${number}, with ${percent(slots / SLOTS)} of the keys`,
    colour: colour(number),
    nodes: number === cluster.own ? ownSet(nodes, known) : byName(known.map(ofOtherSet)),
  }));
}

/** A set of one node has no members. */
function ownSet(nodes, known) {
  return nodes ? nodes.map(node => asHeard(node, known)) : known.map(({ url }) => ({ url, role: 'primary', state: 'up' }));
}

/** Only the primary knows the state of its replicas. For other nodes the gossip of the cluster fills the gap. */
function asHeard(node, known) {
  const heard = known.find(({ url }) => url === node.url);
  return node.state === 'unknown' && heard ? { ...node, state: heard.state } : node;
}

/** The primary is listed first. If it does not answer, another node may be the primary by now. */
function ofOtherSet(node, place, [first]) {
  const role = place === 0 ? 'primary' : 'replica';
  return { ...node, role: first.state === 'silent' ? null : role };
}

const colour = number => `set${(number - 1) % COLOURS}`;
let drawn;

function showRing(cluster) {
  const sets = cluster?.sets ?? [];
  at('ring').hidden = sets.length < 2;
  const moves = (cluster?.moves ?? []).map(
    ({ from, to, slots }) => `${count(slots)} slots are moving from set ${from} to set ${to}.`,
  );
  say(at('ring-text'), [`The ${count(SLOTS)} hash slots, by set.`, ...moves].join(' '));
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
