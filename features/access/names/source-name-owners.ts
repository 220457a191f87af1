/**
 * Prevents a host from gaining access merely by taking a name that a rule uses as its source. A
 * hostname can change without any operator action, for example through DHCP, and hosts and
 * workloads share one DNS domain. This host therefore records whether each source name first
 * belonged to a particular host or to workloads, and grants access only to that owner. An operator
 * can still assign the name to another address with `weave dns-add`.
 *
 * A certified host name always belongs to its host. The recorded owner then only keeps workloads
 * from inheriting the access of a host that was renamed or removed.
 */

import type { DnsNameEntry } from '../../../dns/name-entry.ts';
import { isAddressRecord } from '../../../dns/name-entry.ts';
import { EXPOSED_HOST_OWNER_ID } from '../../../ipam/allocator-types.ts';
import { EXTERNAL_ADDRESS_ID, HOST_DNS_PSEUDO_CONTAINER_ID } from '../../../lib/core/containers.ts';
import { nameSuffixOf } from '../../../lib/core/domain-name.ts';
import { formatPeerName, type PeerName } from '../../../lib/core/peer-name.ts';
import type { Problem } from '../../../lib/core/problem.ts';
import { sh } from '../../../lib/core/shell.ts';
import { RULE_NAME_IGNORED } from '../problems.ts';
import type { RuleNamesState } from '../state.ts';
import { type DnsNameLookup, isDnsNameChosenByVm, type RuleEvaluator } from './rule-evaluator.ts';

const isHostEntry = ({ containerId }: DnsNameEntry): boolean =>
  containerId === HOST_DNS_PSEUDO_CONTAINER_ID;

const holdersOf = (name: string, { table, domain }: DnsNameLookup): DnsNameEntry[] =>
  [...table.lookUp(`${name}.${domain}`)].filter(
    (entry) => isAddressRecord(entry) && !isDnsNameChosenByVm(entry),
  );

export class SourceNameOwners {
  warnings: Problem[] = [];
  #owners: ReadonlyMap<string, PeerName | null>;

  constructor(saved: RuleNamesState['sourceOwners']) {
    this.#owners = new Map(saved);
  }

  get state(): RuleNamesState['sourceOwners'] {
    return [...this.#owners];
  }

  /** Returns the A and AAAA records that a name resolves to when it is the source of a rule. */
  recordsOf(name: string, names: DnsNameLookup, holders = holdersOf(name, names)): DnsNameEntry[] {
    const owner = this.#owners.get(name);
    if (owner === undefined) return holders;
    if (owner === null) return holders.filter((entry) => !isHostEntry(entry));
    const isEntitled = ({ origin, containerId }: DnsNameEntry): boolean =>
      origin === owner || [EXTERNAL_ADDRESS_ID, EXPOSED_HOST_OWNER_ID].includes(containerId);
    if (names.table.guard !== null) return holders.filter(isEntitled);
    // If a workload takes a host's name, the host is registered in DNS as `NAME-SUFFIX` instead.
    // Include that record, so that rules for the original name still grant access to the host.
    const displaced = holdersOf(`${name}-${nameSuffixOf(formatPeerName(owner))}`, names).filter(
      (entry) => isHostEntry(entry) && entry.origin === owner,
    );
    return [...holders.filter(isEntitled), ...displaced];
  }

  update(evaluator: RuleEvaluator, names: DnsNameLookup): void {
    const owners = new Map<string, PeerName | null>();
    const holdersByName = new Map<string, DnsNameEntry[]>();
    for (const name of evaluator.namedSources.flatMap((source) =>
      evaluator.sourceNamesOf(source),
    )) {
      const holders = holdersOf(name, names);
      holdersByName.set(name, holders);
      const saved = names.table.guard?.ownerOf(`${name}.${names.domain}`) ?? this.#owners.get(name);
      const [first] = holders;
      if (saved !== undefined) owners.set(name, saved);
      else if (first !== undefined)
        owners.set(name, holders.every(isHostEntry) ? first.origin : null);
    }
    this.#owners = owners;
    this.warnings = [...owners].flatMap(([name, owner]) => {
      const holders = holdersByName.get(name) ?? [];
      const entitled = new Set(this.recordsOf(name, names, holders).map(({ data }) => data));
      const previous = owner === null ? 'a workload' : `the host ${formatPeerName(owner)}`;
      return holders
        .filter(({ type, data }) => type === 'A' && !entitled.has(data))
        .map(({ data }) =>
          RULE_NAME_IGNORED.create(
            `rules/${name} ${data}`,
            `${data} has taken the name ${name} from ${previous}, so it does not get the access that rules grant to ${name}`,
            sh`if you intended that name, run 'weave dns-add ${data} -h ${name}.${names.domain.slice(0, -1)}'`,
          ),
        );
    });
  }
}
