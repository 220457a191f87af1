/**
 * Lists the workloads on the bridge, including those attached by a previous run or by Weave Net 2.
 * Any veth on the bridge whose other end is in a different network namespace counts as a workload.
 * The container engine is not queried.
 */

import { NFT_TABLE } from '../../lib/api/host-resource-names.ts';
import { errorText, isResourceExhaustion } from '../../lib/core/errors.ts';
import { formatCidr } from '../../lib/core/ip.ts';
import type { HostDeps } from '../linux/host-deps.ts';
import { type AttachedWorkload, type LinkState, MAX_BRIDGE_MTU } from '../linux/link-state.ts';
import type { DiscoveredNetns, NetnsHandle } from '../linux/netns-manager.ts';
import type { Bridge } from './bridge.ts';

/**
 * The maximum number of times to scan the host's network namespaces for workloads. The scan is
 * repeated if a process exits before its namespace can be opened.
 */
const MAX_ATTEMPTS = 3;
/** Number of namespaces to scan before yielding to the event loop. */
const NETNS_BATCH_SIZE = 16;

interface WorkloadVethMatch {
  readonly discovered: DiscoveredNetns;
  readonly port: LinkState;
  readonly link: LinkState;
}

export class AttachedWorkloadScanner {
  readonly #bridge: Pick<Bridge, 'requireLink'>;
  readonly #deps: HostDeps;
  #seenInodes: ReadonlySet<number> = new Set();

  constructor(bridge: Pick<Bridge, 'requireLink'>, deps: HostDeps) {
    this.#bridge = bridge;
    this.#deps = deps;
  }

  /**
   * Returns all attached workloads. The list is never partial, because the caller removes the DNS
   * names of workloads that are missing from it.
   * @param isWanted Selects some bridge ports, which is faster than reading every workload.
   * @throws {Error} If the host is out of file descriptors or memory.
   */
  async list(isWanted?: (port: LinkState) => boolean): Promise<AttachedWorkload[]> {
    const { netns } = this.#deps;
    return (await this.#findVethMatches(isWanted)).map(({ discovered, port, link }) => ({
      target: port.alias === '' ? discovered.target : port.alias,
      ident:
        discovered.name ??
        netns.containerOf(Number(discovered.target)) ??
        (port.alias || discovered.target),
      netnsPath: discovered.path,
      interfaceName: link.name,
      portName: port.name,
      mac: link.mac,
      mtuBytes: link.mtu,
      isUp: link.up,
      cidrs: link.addresses.map(formatCidr),
    }));
  }

  /**
   * Updates the MTU of workload interfaces after the bridge's MTU has changed. An interface is
   * updated if it still has the bridge's previous MTU.
   *
   * Interfaces on which Weave Net 2 set an MTU of 65,535 are updated too, because the TAP device
   * would silently drop packets of that size.
   * @param previousMtu The bridge's previous MTU, or null if it has not changed.
   */
  async syncMtu(previousMtu: number | null): Promise<void> {
    const { ip, netns } = this.#deps;
    const { log } = this.#deps.env;
    const { bridge, links } = this.#bridge.requireLink();
    const needsUpdate = ({ mtu }: LinkState): boolean =>
      mtu === previousMtu || mtu > MAX_BRIDGE_MTU;
    if (!links.some((link) => link.master === bridge.name && needsUpdate(link))) return;
    const { mtu } = bridge;
    for (const { discovered, port, link } of await this.#findVethMatches()) {
      if (!needsUpdate(link) && !needsUpdate(port)) continue;
      await this.#inspectNetns(discovered, async (handle) => {
        ip.change(handle, [{ setLink: link.name, mtu }]);
        ip.change(netns.host, [{ setLink: port.name, mtu }]);
        log.info('updated workload MTU to match the bridge', { target: discovered.target, mtu });
      });
    }
  }

  /**
   * Removes the router's nftables table and LAN routes from every workload's network namespace.
   * Call this before deleting the workload interfaces.
   */
  async removeRules(): Promise<void> {
    const { nft, ip } = this.#deps;
    for (const { discovered } of await this.#findVethMatches()) {
      await this.#inspectNetns(discovered, async (handle) => {
        nft.removeChain(handle, NFT_TABLE, null);
        ip.syncLanRoutes(handle, { routes: [], sources: [] });
      });
    }
  }

  async #findVethMatches(isWanted = (_port: LinkState) => true): Promise<WorkloadVethMatch[]> {
    const { bridge, links } = this.#bridge.requireLink();
    const ports = links.filter(
      (link) => link.kind === 'veth' && link.master === bridge.name && link.peerNetnsId !== null,
    );
    const found: WorkloadVethMatch[] = [];
    const unknown = new Set(ports.filter(isWanted));
    for (let attempt = 1; attempt <= MAX_ATTEMPTS && unknown.size > 0; attempt++) {
      if (await this.#matchAll(unknown, found)) break;
    }
    return found.sort((a, b) => a.port.index - b.port.index);
  }

  /**
   * Searches the host's network namespaces for the other end of each veth in `unknown`. Each veth
   * that is matched is moved from `unknown` to `found`.
   * @returns False if a namespace could not be opened because its process exited. The caller should
   *   then scan again.
   */
  async #matchAll(unknown: Set<LinkState>, found: WorkloadVethMatch[]): Promise<boolean> {
    const { ip, netns } = this.#deps;
    // Group the ports by namespace ID, so that each namespace is queried only once.
    const byNetns = Map.groupBy(unknown, ({ peerNetnsId }) => peerNetnsId);
    let isComplete = true;
    // A new port most likely leads to a namespace that the previous scan did not see.
    const seen = this.#seenInodes;
    const all = netns
      .list()
      .toSorted((a, b) => Number(seen.has(a.inode)) - Number(seen.has(b.inode)));
    this.#seenInodes = new Set(all.map(({ inode }) => inode));
    for (const [index, discovered] of all.entries()) {
      if (unknown.size === 0) break;
      // Yield regularly, because scanning hundreds of namespaces would block the event loop.
      if (index % NETNS_BATCH_SIZE === NETNS_BATCH_SIZE - 1) await new Promise(setImmediate);
      if (discovered.inode === netns.host.inode) continue;
      const isReached = await this.#inspectNetns(discovered, async (handle) => {
        const netnsPorts = byNetns.get(netns.idOf(handle)) ?? [];
        if (netnsPorts.length === 0) return;
        const inside = ip.links(handle);
        for (const port of netnsPorts) {
          const link = inside.find((other) => other.index === port.peerIndex);
          if (link !== undefined) found.push({ discovered, port, link });
          unknown.delete(port);
        }
      });
      if (!isReached) isComplete = false;
    }
    return isComplete;
  }

  /**
   * Opens the network namespace and calls `work` with its handle. Most errors are only logged,
   * because a workload may exit during the scan.
   * @returns False if the namespace can no longer be opened at the path where it was discovered.
   */
  async #inspectNetns(
    discovered: DiscoveredNetns,
    work: (handle: NetnsHandle) => Promise<void>,
  ): Promise<boolean> {
    const { netns } = this.#deps;
    const { log } = this.#deps.env;
    let handle: NetnsHandle | null = null;
    try {
      handle = netns.open(discovered.path);
      if (handle.inode !== discovered.inode) return false;
      await work(handle);
      return true;
    } catch (error) {
      if (isResourceExhaustion(error)) throw error;
      log.debug('failed to inspect workload namespace', {
        target: discovered.target,
        error: errorText(error),
      });
      return handle !== null;
    } finally {
      handle?.close();
    }
  }
}
