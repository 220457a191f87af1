/**
 * Fills HOSTS_FILE, if it exists on the node, with the names and bridge addresses of all nodes. An
 * API server that mounts it as its /etc/hosts, and prefers `Hostname` addresses, reaches the
 * kubelets behind NAT through the overlay. See docs/guides/home-and-cloud.md.
 *
 * Kubernetes has no setting for this. The kubelet overwrites addresses that others add to its Node,
 * and a static pod gets only a copy of the node's /etc/hosts.
 */

import { open } from 'node:fs/promises';
import { join } from 'node:path';
import { errorCode } from '../../../lib/core/errors.js';
import { parseIpOrNull } from '../../../lib/core/ip.js';
import { type RunContext, watchCheck } from './context.js';
import type { NodeState } from './node-list.js';

const HOSTS_FILE = '/etc/kubernetes/weave-hosts';
const UPDATE_INTERVAL_MS = 2_000;

type NodeAddresses = ReadonlyMap<string, Pick<NodeState, 'bridgeAddress' | 'internalIps'>>;

export function maintainHostsFile({ config, kubernetes, membership, env }: RunContext) {
  const path = join(config.procPath, '1/root', HOSTS_FILE);
  const update = watchCheck(env.health, `update ${HOSTS_FILE}`, async () => {
    await updateHostsFile(path, kubernetes.nodeName, membership.nodes.states);
    return null;
  });
  env.scheduler.every(UPDATE_INTERVAL_MS, HOSTS_FILE, update);
}

/**
 * Rewrites the file if it exists and the nodes are known. The local node gets its InternalIP, so
 * that its logs can be read while the pod network is down.
 */
export async function updateHostsFile(path: string, local: string, nodes: NodeAddresses | null) {
  if (nodes === null) return;
  const file = await open(path, 'r+').catch((error: unknown) => {
    if (errorCode(error) !== 'ENOENT') throw error;
  });
  if (file === undefined) return;
  const lines = [...nodes].flatMap(([name, { bridgeAddress, internalIps }]) => {
    const address = (name === local && internalIps[0]) || parseIpOrNull(bridgeAddress ?? '');
    return address === null ? [] : `${address} ${name}\n`;
  });
  const text = `127.0.0.1 localhost\n::1 localhost\n${lines.sort().join('')}`;
  try {
    if ((await file.readFile('utf8')) === text) return;
    // Write in place, because a container's bind mount would not follow a rename.
    await file.truncate((await file.write(text, 0)).bytesWritten);
  } finally {
    await file.close();
  }
}
