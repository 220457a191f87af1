/**
 * Reports whether this node is cut off from all other nodes, and decides whether its pods must wait
 * after a boot. A router without links cannot tell whether it or the others are at fault, so each
 * node publishes its own state as a Node condition, and reads the others' from the API server.
 */

import { createEvent } from '../client/events.ts';
import { ISOLATED_CONDITION } from '../client/object-fields.ts';
import type { RunContext } from './context.ts';

const INTERVAL_MS = 5_000;
/**
 * How many checks in a row must find the node isolated before it reports that. They take longer
 * than a dial, so a restart of either router changes nothing.
 */
const REPORT_AFTER_CHECKS = 4;
const ISOLATED =
  'this node reaches no other node; if they are up, allow TCP and UDP port 6783 between nodes';

/**
 * Starts maintaining the condition. Returns a function that explains why a node that has just
 * booted must start no pods, or returns null if it may start them.
 */
export function monitorIsolation(context: RunContext): () => string | null {
  const { api, client, cluster, env, membership, runner } = context;
  const { nodeName } = context.kubernetes;

  /** Returns the other nodes if this one has no link, and none otherwise. */
  const listUnreachedNodes = () => {
    const hasLink = runner.status().connections.some(({ state }) => state === 'established');
    const states = new Map(hasLink ? null : membership.nodes.states);
    states.delete(nodeName);
    return [...states.values()];
  };

  let isolatedChecks = 0;
  env.scheduler.every(INTERVAL_MS, ISOLATED_CONDITION, async () => {
    // A node that has never been set up, such as one that is still joining, is not missed.
    const isIsolated = listUnreachedNodes().some(({ isSetUp }) => isSetUp);
    isolatedChecks = isIsolated ? isolatedChecks + 1 : 0;
    if (isIsolated && isolatedChecks < REPORT_AFTER_CHECKS) return;
    // Compare with the Node, and not with the last write, so that a restored Node is corrected too.
    const node = membership.ownNode();
    if (!node || node.isIsolated === isIsolated || cluster?.failures.length) return;
    const reason = isIsolated ? 'Isolated' : 'Connected';
    const message = `${isIsolated ? ISOLATED : 'not cut off'} (boot ${node.bootId})`;
    const status = isIsolated ? 'True' : 'False';
    await api.setCondition(nodeName, { type: ISOLATED_CONDITION, status, reason, message });
    if (!isIsolated) return;
    await createEvent(client, {
      object: {
        apiVersion: 'v1',
        kind: 'Node',
        namespace: '',
        name: nodeName,
        uid: node.uid ?? '',
      },
      type: 'Warning',
      reason,
      message,
      nodeName,
    });
  });

  // This node is at fault only if other nodes reach each other. That takes two of them, so neither
  // of two nodes ever waits. While a watch is failing, the node list proves nothing.
  return () => {
    const connected = listUnreachedNodes().filter(
      (node) => node.isReady && node.isIsolated === false,
    );
    return connected.length > 1 && !cluster?.failures.length ? ISOLATED : null;
  };
}
