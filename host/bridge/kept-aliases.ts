/**
 * The alias of a port says whose it is, for people and for lists. Monitoring tools set aliases of
 * all interfaces, too: ours are put back.
 */

import { isWorkloadPort } from '../linux/interface-names.js';
import type { IpChange } from '../linux/ip-change.js';
import type { LinkState } from '../linux/link-state.js';

export class KeptAliases {
  /** By index of the interface: those that they came with. BOUNDED by the ports of the bridge. */
  #known: ReadonlyMap<number, string> = new Map();

  review(bridge: string, links: readonly LinkState[]): IpChange[] {
    const ports = links.filter(
      ({ master, name, alias }) => master === bridge && isWorkloadPort(name) && alias !== '',
    );
    const known = new Map(
      ports.map(({ index, alias }) => [index, this.#known.get(index) ?? alias] as const),
    );
    this.#known = known;
    return ports.flatMap(({ index, name, alias }) => {
      const own = known.get(index);
      return own === undefined || own === alias ? [] : [{ setLink: name, alias: own }];
    });
  }
}
