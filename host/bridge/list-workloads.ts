/**
 * Lists the workloads on the bridge, whether this run, an earlier one or Weave Net 2 attached them.
 * A workload is a veth on the bridge whose other end is in another namespace; Docker is not asked.
 * Source: docs/reference/cli.md 9 (`ps`).
 */

import { NFT_TABLE } from '../../api/host-resources.js';
import { errorText, isShortage } from '../../core/errors.js';
import { formatCidr } from '../../core/ip.js';
import type { HostModules, KnownNetns, NetnsHandle } from '../linux/host-modules.js';
import { type Attachment, type LinkState, MAX_BRIDGE_MTU } from '../linux/link-state.js';
import type { Bridge } from './bridge.js';

/** To reach a namespace whose process ended while it was being looked at. */
const MAX_ATTEMPTS = 3;
/** Looked at before the event loop goes on with others. */
const NETNS_AT_ONCE = 16;

interface Match {
  readonly known: KnownNetns;
  readonly port: LinkState;
  readonly link: LinkState;
}

export class Attachments {
  readonly #bridge: Pick<Bridge, 'require'>;
  readonly #deps: HostModules;

  constructor(bridge: Pick<Bridge, 'require'>, deps: HostModules) {
    this.#bridge = bridge;
    this.#deps = deps;
  }

  /**
   * Complete: who is missing loses its names.
   * @throws {Error} if this host lacks file descriptors or memory.
   */
  async list(): Promise<Attachment[]> {
    const { netns } = this.#deps;
    return (await this.#matches()).map(({ known, port, link }) => ({
      target: port.alias === '' ? known.target : port.alias,
      ident: known.name ?? netns.containerOf(Number(known.target)) ?? (port.alias || known.target),
      netnsPath: known.path,
      interfaceName: link.name,
      portName: port.name,
      mac: link.mac,
      mtuBytes: link.mtu,
      isUp: link.up,
      cidrs: link.addresses.map(formatCidr),
    }));
  }

  /**
   * Workloads that had the bridge's MTU get its present one. Weave Net 2 gave them 65 535, more than
   * a TAP device takes: such packets would be dropped silently.
   * @param former that of the bridge; null: it is as before.
   */
  async followMtu(former: number | null): Promise<void> {
    const { ip, netns } = this.#deps;
    const { log } = this.#deps.env;
    const { bridge, links } = this.#bridge.require();
    const isDue = ({ mtu }: LinkState): boolean => mtu === former || mtu > MAX_BRIDGE_MTU;
    if (!links.some((link) => link.master === bridge.name && isDue(link))) return;
    const { mtu } = bridge;
    for (const { known, port, link } of await this.#matches()) {
      if (!isDue(link) && !isDue(port)) continue;
      await this.#inside(known, async (handle) => {
        ip.change(handle, [{ setLink: link.name, mtu }]);
        ip.change(netns.host, [{ setLink: port.name, mtu }]);
        log.info('a workload got the MTU of the bridge', { target: known.target, mtu });
      });
    }
  }

  /**
   * Removes our packet-filter rules from all workloads. To be called before interfaces are removed.
   */
  async removeRules(): Promise<void> {
    const { nft } = this.#deps;
    for (const { known } of await this.#matches()) {
      await this.#inside(known, async (handle) => nft.removeChain(handle, NFT_TABLE, null));
    }
  }

  async #matches(): Promise<Match[]> {
    const { bridge, links } = this.#bridge.require();
    const ports = links.filter(
      (link) => link.kind === 'veth' && link.master === bridge.name && link.peerNetnsId !== null,
    );
    const found: Match[] = [];
    const unknown = new Set(ports);
    for (let attempt = 1; attempt <= MAX_ATTEMPTS && unknown.size > 0; attempt++) {
      if (await this.#matchAll(unknown, found)) break;
    }
    return found.sort((a, b) => a.port.index - b.port.index);
  }

  /**
   * Moves ports whose other end is found from `unknown` to `found`.
   * @returns false if a namespace could not be reached by the process that stood for it: others may
   *   be left in it.
   */
  async #matchAll(unknown: Set<LinkState>, found: Match[]): Promise<boolean> {
    const { ip, netns } = this.#deps;
    // So that each namespace is asked for its id once: a host has hundreds of both.
    const byNetns = new Map<number | null, LinkState[]>();
    for (const port of unknown) {
      byNetns.set(port.peerNetnsId, [...(byNetns.get(port.peerNetnsId) ?? []), port]);
    }
    let isComplete = true;
    for (const [index, known] of netns.list().entries()) {
      if (unknown.size === 0) break;
      // Hundreds of them take longer than others may have to wait.
      if (index % NETNS_AT_ONCE === NETNS_AT_ONCE - 1) await new Promise(setImmediate);
      if (known.inode === netns.host.inode) continue;
      const isReached = await this.#inside(known, async (handle) => {
        const leading = byNetns.get(netns.idOf(handle)) ?? [];
        if (leading.length === 0) return;
        const inside = ip.links(handle);
        for (const port of leading) {
          const link = inside.find((other) => other.index === port.peerIndex);
          if (link !== undefined) found.push({ known, port, link });
          unknown.delete(port);
        }
      });
      if (!isReached) isComplete = false;
    }
    return isComplete;
  }

  /**
   * Errors are not reported: a workload may end while it is being listed.
   * @returns false if the namespace is no longer to be found there.
   */
  async #inside(known: KnownNetns, work: (handle: NetnsHandle) => Promise<void>): Promise<boolean> {
    const { netns } = this.#deps;
    const { log } = this.#deps.env;
    let handle: NetnsHandle | null = null;
    try {
      handle = netns.open(known.path);
      if (handle.inode !== known.inode) return false;
      await work(handle);
      return true;
    } catch (error) {
      if (isShortage(error)) throw error;
      log.debug('workload not reachable', { target: known.target, error: errorText(error) });
      return handle !== null;
    } finally {
      handle?.close();
    }
  }
}
