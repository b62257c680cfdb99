// Is data safe? Returns one sentence and the next step. Pure functions of what the server reports.
//
// A verdict has a `level`: `ok`; `note`, a risk that was configured; `warn`, needs attention today; `bad`, needs attention
// now. `reason` is the cause in the words of the server, `next` the next step, `run` a command for it. A sentence contains no value
// that changes all the time, because a screen reader announces each new sentence.

const LEVELS = ['ok', 'note', 'warn', 'bad'];

/**
 * Returns all verdicts, the worst first.
 *
 * `health`, `stats`: the answers of `/health` and `/v1/stats`. `set`: that of `/cluster/status`, or null if this node is in no
 * replica set. `lost`: addresses of replicas that have disconnected. `here`: the address of this node.
 */
export function judge({ health, stats, set, lost, here }) {
  const found = [
    ...ofWrites(set),
    ...ofLog(stats.log, set),
    ...ofFiles(stats.scrub),
    ...ofMembers(set, here),
    ...ofCluster(set?.cluster, set?.nodes ?? []),
    ...ofReplica(stats.replication, set, here),
    ...lost.map(ofLost),
    ...ofPromise(stats.log.fsync),
  ];
  const isExplained = found.some(({ level }) => level === 'warn' || level === 'bad');
  found.push(...ofHealth(health.checks, isExplained));
  const worstFirst = found.sort((one, other) => LEVELS.indexOf(other.level) - LEVELS.indexOf(one.level));
  return worstFirst.length ? worstFirst : [safe(stats, set)];
}

function safe({ replication, server }, set) {
  const [disks, nodes] = (server.acks ?? '1/1').split('/');
  if (nodes > 1) return { level: 'ok', sentence: `Safe: every confirmed write is on the disk of ${disks} of ${nodes} nodes.` };
  if (replication.role === 'replica' && !set) {
    return { level: 'ok', sentence: 'Safe: this replica follows its primary, and has a copy of the data on its own disk.' };
  }
  return { level: 'ok', sentence: 'Safe: every confirmed write is on the disk.' };
}

function ofLog({ halted, disk_full: isFull, fsync }, set) {
  if (halted) {
    const kept = fsync === 'always' ? 'All confirmed writes are on the disk.' : 'The last writes before the error may be lost.';
    return [{
      level: 'bad',
      sentence: 'Writes are refused: the log has stopped after a disk error.',
      next: `${kept} Check the disk, then restart the server. The error: ${halted}`,
    }];
  }
  // The other members commit without this one, and `ofMembers` reports it.
  const isCovered = set?.writable && set.nodes.some(({ id, problem }) => id === set.self && problem);
  if (!isFull || isCovered) return [];
  return [{
    level: 'bad',
    sentence: 'Writes are refused: the disk is full. Confirmed writes are safe.',
    next: 'Free some space on the disk of the data directory. Then writes work again. Reads and deletes still work.',
  }];
}

function ofFiles({ damaged, repaired, last_damage: damage }) {
  if (!damage) return [];
  if (damaged > repaired) {
    return [{
      level: 'bad',
      sentence: 'At risk: the disk has damaged a file of this server. Do not stop it.',
      next: `All data is still in memory, and the next snapshot repairs the file. The damage: ${damage}`,
    }];
  }
  return [{
    level: 'warn',
    sentence: 'Safe, but the disk has damaged a file. It is repaired.',
    next: `Check the disk: it may fail again. The damage: ${damage}`,
  }];
}

const majority = nodes => Math.floor(nodes.length / 2) + 1;
const canCommit = set => Boolean(set.primary) && set.writable !== false;
const isTroubled = ({ state, problem }) => state === 'broken' || (state !== 'silent' && Boolean(problem));

/** Of a replica set that cannot commit writes. */
function ofWrites(set) {
  if (!set?.nodes || canCommit(set)) return [];
  const { nodes, primary, problem: reason } = set;
  const silent = nodes.filter(node => node.state === 'silent').map(node => node.id);
  const answering = nodes.length - silent.length;
  if (!primary && answering < majority(nodes)) {
    const few = `only ${answering} of ${nodes.length} nodes ${answering === 1 ? 'answers' : 'answer'}`;
    return [{
      level: 'bad',
      sentence: `Writes are refused: ${few}. Confirmed writes are safe.`,
      reason,
      next: `${majority(nodes)} nodes are needed. Start ${list(silent)}.`,
    }];
  }
  if (!primary && !nodes.some(isTroubled)) {
    return [{
      level: 'warn',
      sentence: 'Writes wait: the nodes are electing a new primary. Confirmed writes are safe.',
      reason,
      next: 'That takes one or two seconds. If it takes longer, check the network between the nodes.',
    }];
  }
  return [{
    level: 'bad',
    sentence: 'Writes cannot commit. Confirmed writes are safe.',
    reason,
    next: `${majority(nodes)} nodes with working disks must reach each other. The table of nodes shows the problem of each.`,
  }];
}

/** Of the members that are silent or have a problem, while the others commit writes. */
function ofMembers(set, here) {
  if (!set?.nodes || !canCommit(set)) return [];
  const silent = set.nodes.filter(node => node.state === 'silent').map(node => node.id);
  const working = set.nodes.filter(({ state }) => state !== 'silent' && state !== 'broken').length;
  const hasSpare = working > majority(set.nodes);
  const rest = hasSpare ? 'Writes also survive the loss of another node.' : 'If another node fails, writes stop.';
  const replace = name => `emberkeep cluster replace ${name} http://NEW-NODE:8080 --url ${here}`;
  const troubled = set.nodes.filter(isTroubled).map(({ id, state, problem: reason }) => {
    if (state !== 'broken') return { level: 'warn', sentence: `Safe, but ${id} has a problem.`, reason, next: 'Writes work.' };
    const next = `Writes work. ${rest} Repair the node, or start a new one and replace it:`;
    return { level: 'warn', sentence: `Safe, but ${id} is broken.`, reason, next, run: replace(id) };
  });
  if (!silent.length) return troubled;
  const it = silent.length > 1 ? 'them' : 'it';
  return [{
    level: 'warn',
    sentence: `Safe, but ${doNotAnswer(silent)}.`,
    next: `Reads and writes work. ${rest} Start ${it} again. If a node is lost for good, start a new one and replace it:`,
    run: replace(silent[0]),
  }, ...troubled];
}

/** Of the other replica sets. */
function ofCluster(cluster, members) {
  if (!cluster) return [];
  const own = new Set(members.map(node => node.url));
  return cluster.sets.flatMap(({ number, nodes }) => {
    const silent = nodes.filter(node => node.state === 'silent' && !own.has(node.url));
    if (!silent.length) return [];
    if (silent.length === nodes.length) {
      return [{
        level: 'bad',
        sentence: `Some keys are unavailable: replica set ${number} does not answer.`,
        next: `Start its nodes: ${list(silent.map(node => node.url))}. Their confirmed writes are on their disks.`,
      }];
    }
    return [{
      level: 'warn',
      sentence: `Safe, but in replica set ${number} ${doNotAnswer(silent.map(node => node.url))}.`,
      next: 'Reads and writes work. Start the node again, or replace it.',
    }];
  });
}

/** Of a replica outside of a replica set. */
function ofReplica({ primary }, set, here) {
  if (!primary || set || primary.state === 'following') return [];
  if (primary.state === 'copying') {
    return [{
      level: 'note',
      sentence: 'Not ready: this replica is copying the data of its primary.',
      next: `It has ${primary.detail}.`,
    }];
  }
  return [{
    level: 'warn',
    sentence: `Old data: this replica no longer receives writes from ${primary.url}.`,
    next: `The reason: ${primary.detail}. If the primary is lost for good, promote this replica:`,
    run: `emberkeep promote ${here}`,
  }];
}

/** Of a replica that followed this node. */
function ofLost(name) {
  return {
    level: 'warn',
    sentence: `Safe, but the replica ${name} has disconnected.`,
    next: 'Start it again: it catches up by itself. If you have removed it on purpose, reload this page.',
  };
}

/** Of the failed checks that no other verdict covers. */
function ofHealth(checks, isExplained) {
  const isNews = ([name, { status }]) => status !== 'ok' && (!isExplained || ['serving', 'snapshot', 'settings'].includes(name));
  return Object.entries(checks).filter(isNews).map(([name, { status, output }]) => {
    if (name === 'serving') return { level: 'note', sentence: 'The server is shutting down. It completes its writes first.' };
    if (name === 'snapshot') {
      return {
        level: 'warn',
        sentence: 'Safe, but snapshots fail.',
        next: 'The log grows, and a restart takes longer than usual. Check the free disk space, and the messages of the server.',
      };
    }
    return status === 'fail'
      ? { level: 'bad', sentence: `The check “${name}” of this server fails.`, next: output }
      : { level: 'warn', sentence: `The check “${name}” of this server warns.`, next: output };
  });
}

/** Of the risk that was configured. */
function ofPromise(fsync) {
  const text = {
    interval: 'Safe if the server crashes, but a power cut can lose the last writes.',
    never: 'Safe if the server crashes, but a power cut can lose the last writes.',
    off: 'Not stored: all data is lost when the server stops.',
  }[fsync];
  const next = `The server runs with --fsync ${fsync}. With --fsync always it would lose nothing.`;
  return text ? [{ level: 'note', sentence: text, next }] : [];
}

const doNotAnswer = names => `${list(names)} ${names.length > 1 ? 'do' : 'does'} not answer`;

function list(names) {
  return names.length < 2 ? names.join('') : `${names.slice(0, -1).join(', ')} and ${names.at(-1)}`;
}
