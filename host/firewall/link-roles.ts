/** Finds the bridges and ports that the firewall treats differently from the underlay. */
import { isDockerBridge, isPodmanBridge } from '../../lib/core/containers.ts';
import { type BridgeNames, DOCKER_VETH_NAME_PREFIXES } from '../linux/interface-names.ts';
import type { LinkState } from '../linux/link-state.ts';

/** The netlink link kinds that connect to a physical network. A physical NIC's kind is empty. */
const PHYSICAL_KINDS = ['', 'bond', 'team', 'vlan', 'dsa'];

/**
 * Returns the interface indexes of the bridges that connect this host to a physical network, such
 * as a hypervisor's `br0`. They are treated like NICs, unless they belong to Docker.
 */
export function listLanBridges(
  links: readonly Pick<LinkState, 'index' | 'name' | 'kind' | 'master'>[],
  config: BridgeNames,
): number[] {
  const physical = links.filter(({ kind }) => PHYSICAL_KINDS.includes(kind));
  return links
    .filter(({ kind, name }) => kind === 'bridge' && !isDockerBridge(name, config.dockerBridges))
    .filter(({ name }) => physical.some(({ master }) => master === name))
    .map(({ index }) => index);
}

/**
 * Returns the names of all Docker and Podman bridges. The firewall closes the routers' ports to
 * these bridges, so the list must never be truncated.
 */
export function listContainerBridges(
  links: readonly Pick<LinkState, 'name' | 'kind'>[],
  { dockerBridges }: BridgeNames,
): string[] {
  const isContainerBridge = ({ name, kind }: Pick<LinkState, 'name' | 'kind'>): boolean =>
    isPodmanBridge(name) || (kind === 'bridge' && isDockerBridge(name, dockerBridges));
  return links
    .filter(isContainerBridge)
    .map(({ name }) => name)
    .sort();
}

/** Returns the indexes of the ports that attached workloads have on the host's other bridges. */
export function listAttachedPorts(links: readonly LinkState[], bridge: string): number[] {
  const ports = links.filter(
    ({ kind, master, peerNetnsId }) => kind === 'veth' && master !== null && peerNetnsId !== null,
  );
  const attached = new Set(
    ports.filter(({ master }) => master === bridge).map(({ peerNetnsId }) => peerNetnsId),
  );
  return ports
    .filter(({ master, peerNetnsId }) => master !== bridge && attached.has(peerNetnsId))
    .map(({ index }) => index);
}

/**
 * Returns the indexes of the ports of other bridges that do not lead to an attached container. Any
 * container may be about to be attached while Docker has not yet moved a new interface into it.
 */
export function listUnattachedPorts(links: readonly LinkState[], bridge: string): number[] {
  const attached = new Set(listAttachedPorts(links, bridge));
  const isAttaching = links.some(
    ({ name, peerNetnsId }) =>
      name.startsWith(DOCKER_VETH_NAME_PREFIXES[0]) && peerNetnsId === null,
  );
  return links
    .filter(({ master, index }) => master !== null && master !== bridge && !attached.has(index))
    .filter(({ kind }) => kind !== 'veth' || !isAttaching)
    .map(({ index }) => index);
}
