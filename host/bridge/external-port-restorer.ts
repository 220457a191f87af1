/**
 * Reattaches the ports of VMs and physical networks after the bridge has been deleted. Unlike the
 * ports that Weave Net creates, they cannot be recognised by name, so they are recorded in the
 * stored state. A port that leaves a bridge that still exists was detached on purpose, and is
 * forgotten.
 */
import { errorText } from '../../lib/core/errors.ts';
import { readKernelBootId } from '../../lib/core/io/tolerant-read.ts';
import type { Problem } from '../../lib/core/problem.ts';
import { OPERATION_FAILED } from '../../lib/core/problems.ts';
import type { HostNetworkContext } from '../linux/host-deps.ts';
import { isWeaveBridgePort } from '../linux/interface-names.ts';
import type { LinkState } from '../linux/link-state.ts';

export class ExternalPortRestorer {
  readonly #context: HostNetworkContext;
  readonly #bootId = readKernelBootId();
  /** The ports that the last `repair` call could not attach. */
  #failures: readonly Problem[] = [];

  constructor(context: HostNetworkContext) {
    this.#context = context;
    context.env.health.watch(() => this.#failures);
  }

  /**
   * Attaches the ports of an earlier bridge, and records the current ports. Returns whether any
   * port was attached. A port that cannot be attached is reported, and retried by the next call.
   */
  repair(bridge: LinkState, links: readonly LinkState[]): boolean {
    const { ip, netns, env, store } = this.#context;
    const stored = store.state.externalPorts;
    const orphans = stored.filter(({ bridgeIndex }) => bridgeIndex !== bridge.index);
    const ports: typeof stored = [];
    const problems: Problem[] = [];
    let isRepaired = false;
    for (const link of links.filter(({ name }) => !isWeaveBridgePort(name))) {
      const { name, index, mac, master, hairpin, isIsolated, addresses } = link;
      // The MAC address tells interfaces apart if the network namespace was recreated.
      const key = `${this.#bootId}/${index}/${mac}`;
      if (master === bridge.name) {
        ports.push({ key, bridgeIndex: bridge.index, hairpin, isIsolated });
      }
      const orphan = orphans.find((port) => port.key === key);
      // An interface that now has another master or an address has been put to a different use.
      if (orphan === undefined || master !== null || addresses.length > 0) continue;
      try {
        const options = { hairpin: orphan.hairpin, isIsolated: orphan.isIsolated };
        ip.change(netns.host, [{ setLink: name, master: bridge.name, ...options }]);
        env.log.warn('reattached a port of the deleted bridge', { port: name });
        ports.push({ ...orphan, bridgeIndex: bridge.index });
        isRepaired = true;
      } catch (error) {
        const text = `${name} was on the bridge when that was deleted, and cannot be reattached: ${errorText(error)}`;
        problems.push(OPERATION_FAILED.create(`bridge/restore port/${name}`, text));
        ports.push(orphan);
      }
    }
    this.#failures = problems;
    if (JSON.stringify(ports) !== JSON.stringify(stored)) store.update({ externalPorts: ports });
    return isRepaired;
  }
}
