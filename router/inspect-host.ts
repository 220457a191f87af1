/** Inspects the host's network at startup and chooses the local peer name. */

import { listPodNamesBySandboxId } from '../features/kubernetes/index.js';
import { createHostNetworkFeature, type HostFeature } from '../host/index.js';
import { formatMac, type Mac } from '../lib/core/mac.js';
import { formatPeerName, type PeerName } from '../lib/core/peer-name.js';
import { checkRangeOverlap, createContainerEngines } from '../workloads/index.js';
import type { RouterInstanceContext } from './instance-context.js';
import { choosePeerName } from './peers/choose-peer-name.js';
import { readSystemIds } from './peers/system-ids.js';

/**
 * Inspects the host without changing it.
 * @throws {WeaveError} If the allocation range overlaps a network that the host already uses.
 */
export async function inspectHost(context: RouterInstanceContext): Promise<HostFeature> {
  const { config, store, env } = context;
  const { ipam, procPath, engineSockets } = config;
  const engines = createContainerEngines(
    engineSockets,
    config.kubernetes === null ? undefined : () => listPodNamesBySandboxId(procPath),
  );
  const found = createHostNetworkFeature(config, {
    env,
    store,
    engines,
    choosePeerName: (bridgeMac) => chooseName(context, bridgeMac),
  });
  if (ipam !== null) await checkRangeOverlap(ipam, found.host, config.kubernetes !== null);
  return found;
}

function chooseName(
  { config, store, env }: RouterInstanceContext,
  bridgeMac: Mac | null,
): PeerName {
  const { name: configuredName, hostRoot, nickname } = config;
  const { name, source } = choosePeerName(
    {
      configuredName,
      bridgeMac: bridgeMac === null ? null : formatMac(bridgeMac),
      storedName: store.state.peerName,
      systemIds: readSystemIds(hostRoot),
    },
    env.random,
  );
  env.log.info('using peer name', { peer: formatPeerName(name), nickname, source });
  return name;
}
