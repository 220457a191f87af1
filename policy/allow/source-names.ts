/**
 * Prevents a host from gaining access merely by taking a name that a rule uses as its source. A
 * hostname can change without an operator, and hosts and workloads share one DNS domain. This host
 * therefore remembers who held each source name first: a particular host, or workloads. An operator
 * can always add another holder with `weave dns-add`.
 */
import { EXTERNAL_ADDRESS_ID, HOST_DNS_PSEUDO_CONTAINER_ID } from '../../core/containers.js';
import { formatPeerName, type PeerName } from '../../core/peer-name.js';
import type { DnsNameEntry } from '../../dns/name-entry.js';
import { EXPOSED_HOST_OWNER_ID } from '../../ipam/interfaces.js';
import { nameSuffixOf } from '../../workloads/names/host-names.js';
import { isNamedEndpoint } from './rule.js';
import {
  type DnsNameLookup,
  isAddressRecord,
  isDnsNameChosenByVm,
  type RuleEvaluator,
} from './rule-evaluator.js';
import type { RuleNamesState } from './state.js';

const isHostEntry = ({ containerId }: DnsNameEntry): boolean =>
  containerId === HOST_DNS_PSEUDO_CONTAINER_ID;

const holdersOf = (name: string, { table, domain }: DnsNameLookup): DnsNameEntry[] =>
  [...table.lookUp(`${name}.${domain}`)].filter(
    (entry) => isAddressRecord(entry) && !isDnsNameChosenByVm(entry),
  );

export class SourceNames {
  warnings: string[] = [];
  #owners: ReadonlyMap<string, PeerName | null>;

  constructor(saved: RuleNamesState['sources']) {
    this.#owners = new Map(saved);
  }

  get state(): RuleNamesState['sources'] {
    return [...this.#owners];
  }

  /** Returns the address records that receive the access granted to a name. */
  recordsOf(name: string, names: DnsNameLookup): DnsNameEntry[] {
    const owner = this.#owners.get(name);
    const holders = holdersOf(name, names);
    if (owner === undefined) return holders;
    if (owner === null) return holders.filter((entry) => !isHostEntry(entry));
    const isEntitled = ({ origin, containerId }: DnsNameEntry): boolean =>
      origin === owner || [EXTERNAL_ADDRESS_ID, EXPOSED_HOST_OWNER_ID].includes(containerId);
    // If a workload takes a host's name, DNS gives the host a suffix. The host keeps its access.
    const displaced = holdersOf(`${name}-${nameSuffixOf(formatPeerName(owner))}`, names).filter(
      (entry) => isHostEntry(entry) && entry.origin === owner,
    );
    return [...holders.filter(isEntitled), ...displaced];
  }

  update(evaluator: RuleEvaluator, names: DnsNameLookup): void {
    const sources = [...new Set(evaluator.rules.map(({ from }) => from))].filter(isNamedEndpoint);
    const owners = new Map<string, PeerName | null>();
    for (const name of sources.flatMap((source) => evaluator.sourceNamesOf(source))) {
      const holders = holdersOf(name, names);
      const saved = this.#owners.get(name);
      const [first] = holders;
      if (saved !== undefined) owners.set(name, saved);
      else if (first !== undefined)
        owners.set(name, holders.every(isHostEntry) ? first.origin : null);
    }
    this.#owners = owners;
    this.warnings = [...owners].flatMap(([name, owner]) => {
      const entitled = new Set(this.recordsOf(name, names).map(({ data }) => data));
      const previous = owner === null ? 'a workload' : `the host ${formatPeerName(owner)}`;
      return holdersOf(name, names)
        .filter(({ type, data }) => type === 'A' && !entitled.has(data))
        .map(
          ({ data }) =>
            `${data} has taken the name ${name} from ${previous}, so it does not get the access that rules grant to ${name}; to grant it, run 'weave dns-add ${data} -h ${name}.${names.domain.slice(0, -1)}'`,
        );
    });
  }
}
