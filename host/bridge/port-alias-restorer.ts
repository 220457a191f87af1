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
    const known = new Map(
      ports.map(({ index, alias }) => [index, this.#aliasesByIndex.get(index) || alias] as const),
    );
    this.#aliasesByIndex = known;
    return ports.flatMap(({ index, name, alias }) => {
      const expectedAlias = known.get(index);
      return expectedAlias === undefined || expectedAlias === alias
        ? []
        : [{ setLink: name, alias: expectedAlias }];
    });
  }
}
