/** Collects the offers of the network's exit nodes, and publishes this host's own. */
import { isDeepStrictEqual } from 'node:util';
import { createFactMap, untracked } from '../../../lib/core/facts.ts';
import { anyCidrContains, type Ip, isLoopbackIp, selectFamily } from '../../../lib/core/ip.ts';
import type { PeerName } from '../../../lib/core/peer-name.ts';
import { HOST_RECORD_TYPE, keepOnePerHost } from '../../../mesh/records/signed-record.ts';
import { type GatewayContext, listExposedCidrs } from '../context.ts';
import { decodeExitRecord, encodeExitRecord } from '../route-record.ts';
import { EXIT_NODE_BYPASS_NETWORKS } from './exit-nft-tables.ts';

/** The addresses of each exit node, including this host. A withdrawn offer has none. */
export type ExitOffers = Pick<ReadonlyMap<PeerName, readonly Ip[]>, 'get' | 'keys'>;

/** Subscribes to the records, so the mesh must not have started yet. The result is a fact. */
export function exchangeExitOffers(context: GatewayContext): ExitOffers {
  const { mesh, store, env, scope, localPeer } = context;
  const offers = createFactMap<PeerName, readonly Ip[]>();
  mesh.records.subscribe(HOST_RECORD_TYPE.exitNode, keepOnePerHost(offers, decodeExitRecord));
  const publisher = env.scheduler.follow('the offer of this exit node', () => {
    const addresses = store.state.isExitNode ? listOwnAddresses(context) : [];
    untracked(() => {
      if (isDeepStrictEqual(addresses, offers.get(localPeer) ?? [])) return;
      mesh.records.publish(HOST_RECORD_TYPE.exitNode, 0, encodeExitRecord(addresses));
      offers.set(localPeer, addresses);
    });
  });
  scope.add('exit node offer', () => publisher.stop());
  return offers;
}

/** Returns this host's IPv4 overlay addresses, followed by its public IPv4 addresses. */
function listOwnAddresses(context: GatewayContext): Ip[] {
  const { ip, netns } = context.hostDeps;
  const overlay = listExposedCidrs(context);
  if (overlay.length === 0) return [];
  const own = ip.links(netns.host, 'paths').flatMap(({ addresses }) => addresses);
  const publicAddresses = selectFamily(4, own).filter(
    ({ address }) => !isLoopbackIp(address) && !anyCidrContains(EXIT_NODE_BYPASS_NETWORKS, address),
  );
  return [...new Set([...overlay, ...publicAddresses].map(({ address }) => address))];
}
