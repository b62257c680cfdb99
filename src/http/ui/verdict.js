// The verdict of the server, and what only this page remembers: replicas that have disconnected.

const LEVELS = ['ok', 'note', 'warn', 'bad'];

/**
 * Returns all findings, the worst first.
 *
 * `lost`: addresses of replicas that have disconnected. `here`: the address of this node.
 */
export function judge({ verdict, lost, here }) {
  const told = verdict.findings.map(finding => ({ ...finding, run: finding.run?.replace('THIS-NODE', here) }));
  // A lost replica contradicts only the first finding, which says that all is well.
  const found = [...told.filter(({ level }, index) => level !== 'ok' || index > 0 || !lost.length), ...lost.map(ofLost)];
  return found.sort((one, other) => LEVELS.indexOf(other.level) - LEVELS.indexOf(one.level));
}

/** Of a replica that followed this node. */
function ofLost(name) {
  return {
    level: 'warn',
    sentence: `The read replica ${name} has disconnected.`,
    next: 'Start it again: it catches up by itself. If you have removed it on purpose, reload this page.',
  };
}
