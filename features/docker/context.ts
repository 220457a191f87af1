/** Extends the router's context with the state that all parts of the Docker plugin share. */

import type { Follower } from '../../lib/core/io/follower.ts';
import { formatCidr, networkOf, parseCidr, parseIp } from '../../lib/core/ip.ts';
import type { AddressService } from '../../workloads/addresses/address-service.ts';
import type { FeatureContext } from '../../workloads/context.ts';
import type { WorkloadStoreSectionAccessor } from '../../workloads/registry/workload-store.ts';
import type { FactsContext } from '../facts.ts';
import { DockerEngineClient } from './engine-client.ts';
import { type DockerLease, DockerLeases, getAllocatedAddress } from './leases.ts';
import type { NetworkKind } from './network-entry.ts';
import { DockerNetworkManager } from './network-manager.ts';
import type { DockerConfig } from './options.ts';
import { type DockerState, dockerStateSection, type StoredLease } from './state.ts';
import { VethManager } from './veth-manager.ts';

export type ParentContext = FeatureContext<DockerConfig> & FactsContext;

export interface DockerContext extends ParentContext {
  /** The Docker section of `workloads.json`. */
  readonly saved: WorkloadStoreSectionAccessor<DockerState>;
  readonly engines: DockerEngineClient;
  readonly leases: DockerLeases;
  readonly networks: DockerNetworkManager;
  readonly veths: VethManager;
  readonly counters: Record<'docker-requests' | 'docker-request-failures', number>;
}

export function createDockerContext(parent: ParentContext): DockerContext {
  const { config, env, ipam, workloadStore } = parent;
  const saved = workloadStore.section(dockerStateSection);
  const engines = new DockerEngineClient(config.engineSockets);
  const leases = new DockerLeases(
    heldLeases(saved.loaded.leases, ipam),
    env.clock,
    saved.markDirty,
  );
  saved.registerProvider('leases', () => leases.list().map(storedLease));
  const networks = new DockerNetworkManager(
    parent,
    engines,
    saved.loaded.networks,
    saved.markDirty,
  );
  saved.registerProvider('networks', () => networks.list());
  return {
    ...parent,
    scope: parent.scope.createChild('Docker'),
    saved,
    engines,
    leases,
    networks,
    veths: new VethManager(parent),
    counters: { 'docker-requests': 0, 'docker-request-failures': 0 },
  };
}

/** Like `Scheduler.follow`, until the context's scope stops. That does not wait for an engine. */
export function follow({ env, scope }: DockerContext, name: string, run: () => unknown): Follower {
  const follower = env.scheduler.follow(name, run);
  scope.add(name, () => void follower.stop());
  return follower;
}

type LeasedAddress = Pick<DockerLease, 'cidr' | 'allocatedAs'>;

export function getNetworkKind(
  { ipam }: DockerContext,
  { cidr, allocatedAs }: LeasedAddress,
): NetworkKind {
  if (allocatedAs !== undefined) return 'automatic';
  const isDefault = ipam && formatCidr(ipam.defaultSubnet) === formatCidr(networkOf(cidr));
  return isDefault ? 'open' : 'explicit';
}

/** Reports whether an address is on an open network. */
export const isOpen = (context: DockerContext, lease: LeasedAddress): boolean =>
  getNetworkKind(context, lease) === 'open';

/** Reports whether the router receives an engine's events, which a starting engine can't send. */
export const isWatched = ({ workloads }: DockerContext, engine: string): boolean =>
  workloads.containerState('', engine) !== null;

export const listWatchedEngines = (context: DockerContext): string[] =>
  context.engines.dockerSockets.filter((each) => isWatched(context, each));

/**
 * Filters the address leases that were loaded from disk. A lease is kept only if IPAM still shows
 * its address as allocated to Docker, because the address may otherwise belong to another workload
 * by now.
 */
const heldLeases = (stored: readonly StoredLease[], ipam: AddressService | null) =>
  stored
    .map(({ cidr, ipv6, allocatedAs, ...lease }) => ({
      ...lease,
      cidr: parseCidr(cidr),
      ...(ipv6 !== undefined && { ipv6: parseCidr(ipv6) }),
      ...(allocatedAs !== undefined && { allocatedAs: parseIp(allocatedAs) }),
    }))
    .filter((lease) => {
      const address = getAllocatedAddress(lease);
      return ipam === null || ipam.client.findOwner(address) === address;
    });

const storedLease = ({ leasedAtMs: _, cidr, ipv6, ...lease }: DockerLease): StoredLease => ({
  ...lease,
  cidr: formatCidr(cidr),
  ...(ipv6 && { ipv6: formatCidr(ipv6) }),
});
