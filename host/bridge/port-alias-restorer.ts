/**
 * Restores the interface aliases of workload ports. An alias identifies the workload behind a port,
 * but some monitoring tools overwrite the aliases of all interfaces.
 */
import { isWorkloadBridgePort } from '../linux/interface-names.ts';
import type { LinkState, NetworkConfigChange } from '../linux/link-state.ts';

export class PortAliasRestorer {
  /** The first non-empty alias of each bridge port, keyed by interface index. */
  #aliasesByIndex: ReadonlyMap<number, string> = new Map();

  planRepairs(bridge: string, links: readonly LinkState[]): NetworkConfigChange[] {
    const ports = links.filter(
      ({ master, name }) => master === bridge && isWorkloadBridgePort(name),
    );
    const known = this.#aliasesByIndex;
    this.#aliasesByIndex = new Map(
      ports.map(({ index, alias }) => [index, known.get(index) || alias]),
    );
    return ports.flatMap(({ index, name, alias }) => {
      const expected = known.get(index);
      return expected && expected !== alias ? { setLink: name, alias: expected } : [];
    });
  }
}
