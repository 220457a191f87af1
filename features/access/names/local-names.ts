/**
 * Ensures that `weave allow` rules keep protecting this host, its workloads and its VMs when their
 * DNS names change or disappear.
 *
 * - A host's DNS name comes from its hostname, which DHCP or cloud-init can change. The rules for
 *   its former names continue to apply.
 * - A workload can lose a name, for example when its container restarts. The rules for its former
 *   names apply until it gets another name that is the target of a rule.
 * - A VM chooses its own name, so a protected VM is not allowed to change it.
 *
 * If a protected host or VM renames itself, the existing rules for the new name do not apply to it.
 * Otherwise, it could become reachable by everyone by taking the name of a public server.
 */

import { isAddressRecord } from '../../../dns/name-entry.ts';
import { EXPOSED_HOST_OWNER_ID, VM_OWNER_ID_PREFIX } from '../../../ipam/allocator-types.ts';
import { HOST_DNS_PSEUDO_CONTAINER_ID, isContainerId } from '../../../lib/core/containers.ts';
import { nameSuffixOf, stripDnsDomain } from '../../../lib/core/domain-name.ts';
import { type Ip, isIpv6 } from '../../../lib/core/ip.ts';
import { formatPeerName, type PeerName } from '../../../lib/core/peer-name.ts';
import { toSafeWord } from '../../../lib/core/untrusted-text.ts';
import { longSuffixOf } from '../../../workloads/names/vm-name-registrar.ts';
import { isVmId } from '../../../workloads/vms/vm-registry.ts';
import type { FormerName, RuleNamesState } from '../state.ts';
import { isDnsNameChosenByVm } from './name-meaning.ts';
import type { RuleEvaluator } from './rule-evaluator.ts';
import { MAX_NAME_HOLDER_CHARS, type RuleNameWarning } from './rule-name-notices.ts';

/** Maximum number of stopped containers, and of deleted VMs, whose names are remembered. */
const MAX_ABSENT = 500;

interface WorkloadPort {
  /** The workload's ID, or an empty string if it is unknown. */
  readonly id: string;
  readonly index: number;
}

export interface LocalNameHolders {
  readonly host: { readonly label: string; readonly addresses: readonly Ip[] };
  readonly workloads: readonly (WorkloadPort & {
    readonly addresses: readonly Ip[];
    /** False while the workload is starting or exiting, when it is normal to have no names. */
    readonly isRunning: boolean;
  })[];
  /** Returns whether an operator has detached a container. */
  readonly isDetached: (id: string) => boolean;
  readonly vms: readonly {
    readonly id: string;
    /** The hostname from the VM's DHCP request, or null if it has not sent one. */
    readonly label: string | null;
    readonly addresses: readonly Ip[];
  }[];
}

/**
 * Returns whether a `weave dns-remove` command matches a DNS name, given the ID and addresses of
 * the host, workload or VM that has the name.
 */
type RemovalMatcher = (name: string, id: string, addresses: readonly Ip[]) => boolean;

type SavedNames = Pick<RuleNamesState, 'hostNames' | 'hostLabel' | 'workloads' | 'vms'>;

export interface LocalNames {
  readonly saved: SavedNames;
  /** The former names that protect a workload, by the interface index of its port. */
  readonly formerByPort: ReadonlyMap<number, readonly string[]>;
  /** The names that protect a VM, by the ID of each VM that is on this host. */
  readonly labelsByVm: ReadonlyMap<string, readonly string[]>;
  readonly warnings: readonly RuleNameWarning[];
  /**
   * The names that protect this host, its workloads and its VMs but are not in DNS. Without them,
   * `weave trace` would report the target as open, and `weave doctor` its rules as unused.
   */
  readonly formerNames: readonly FormerName[];
}

/** What one computation of the local names finds for the user and for other hosts. */
interface Findings {
  readonly warnings: RuleNameWarning[];
  /** The names that a host or VM is not listed under, usually because they were taken. */
  readonly unlisted: FormerName[];
}

/**
 * Returns the key under which a workload's DNS names are saved. A container is keyed by its ID,
 * which survives restarts. Other workloads are also keyed by interface index, so that each
 * attachment counts as a new workload.
 */
const keyOf = ({ id, index }: WorkloadPort): string => (isContainerId(id) ? id : `${id}@${index}`);

/** Returns a DNS label, followed by the suffixed variants that are used if the label is taken. */
const withSuffix = (label: string | null | undefined, id: string): string[] =>
  label === null || label === undefined
    ? []
    : [
        label,
        `${label}-${nameSuffixOf(id)}`,
        ...(isVmId(id) ? [`${label}-${longSuffixOf(id)}`] : []),
      ];

export const restoreLocalNames = ({
  hostNames,
  hostLabel,
  workloads,
  vms,
}: SavedNames): LocalNames => ({
  saved: { hostNames, hostLabel, workloads, vms },
  ...{ formerByPort: new Map(), labelsByVm: new Map(), warnings: [], formerNames: [] },
});

export function nextLocalNames(
  previous: LocalNames,
  holders: LocalNameHolders,
  evaluator: RuleEvaluator,
): LocalNames {
  const found: Findings = { warnings: [], unlisted: [] };
  const host = nextHostNames(previous.saved, holders.host, evaluator, found);
  const { workloads, formerByPort } = nextWorkloadNames(previous.saved, holders, evaluator, found);
  const { vms, labelsByVm } = nextVmNames(previous, holders.vms, evaluator, found);
  const { self, gatewaysOf } = evaluator.facts;
  const inOwnLans = [...evaluator.namedAddresses().keys()].filter(
    (address) => !isIpv6(address) && gatewaysOf(address).includes(self),
  );
  // Warn about names from other hosts or VMs that would have widened access to a local target.
  for (const identity of [
    { ...holders.host, labels: host.hostNames },
    ...holders.workloads.map((each) => ({ ...each, labels: formerByPort.get(each.index) ?? [] })),
    ...holders.vms.map((vm) => ({ ...vm, labels: labelsByVm.get(vm.id) ?? [], isVm: true })),
    ...inOwnLans.map((address) => ({ addresses: [address], labels: [] })),
  ]) {
    for (const name of evaluator.match(identity).ignored)
      found.warnings.push({ code: 'outranked', name, address: identity.addresses[0] });
  }
  const { warnings, unlisted } = found;
  const former = warnings.flatMap(({ code, name, address }) =>
    (code === 'former-host' || code === 'former-workload') && address ? { name, address } : [],
  );
  const saved = { ...host, workloads, vms };
  return { saved, formerByPort, labelsByVm, warnings, formerNames: [...former, ...unlisted] };
}

/** Leaves out the saved names that match a `weave dns-remove` command. */
export function releaseLocalNames(
  local: LocalNames,
  holders: LocalNameHolders,
  matches: RemovalMatcher,
): LocalNames {
  const { saved } = local;
  const hostNames = saved.hostNames.filter(
    (name) => !matches(name, EXPOSED_HOST_OWNER_ID, holders.host.addresses),
  );
  const ports = Map.groupBy(holders.workloads, keyOf);
  const workloads = saved.workloads.map(([key, names]): [string, string[]] => [
    key,
    names.filter(
      (name) => !ports.get(key)?.some(({ id, addresses }) => matches(name, id, addresses)),
    ),
  ]);
  const vms = saved.vms.filter(([id, label]) => {
    const vm = holders.vms.find((each) => each.id === id);
    return !vm || !withSuffix(label, id).some((name) => matches(name, id, vm.addresses));
  });
  return { ...local, saved: { ...saved, hostNames, workloads, vms } };
}

function nextHostNames(
  previous: SavedNames,
  { label, addresses }: LocalNameHolders['host'],
  evaluator: RuleEvaluator,
  found: Findings,
): Pick<SavedNames, 'hostNames' | 'hostLabel'> {
  const [address] = addresses;
  // A host that was certified with a suffix is also protected under the name that it asked for.
  const id = formatPeerName(evaluator.facts.self);
  const chosen = withSuffix(label.replace(new RegExp(`-${nameSuffixOf(id)}$`), ''), id);
  const saved = previous.hostNames.filter(evaluator.hasRules);
  // Find the rule targets that match this host by address or by a saved name. A new hostname has
  // no effect here, because the evaluator ignores this host's own DNS record.
  const otherTargets = evaluator.targetsOf({ addresses, labels: saved });
  const addsRules = chosen.some((name) =>
    evaluator.targetsNamed(name).some((target) => !otherTargets.includes(target)),
  );
  const before = previous.hostLabel;
  const isRenamed = before !== null && (before.label !== label || before.isIgnored);
  const isIgnored = isRenamed && addsRules && otherTargets.length > 0;
  const current = [...(isIgnored ? [] : chosen), ...namesOf(EXPOSED_HOST_OWNER_ID, evaluator)];
  const hostNames = [...new Set([...saved, ...current.filter(evaluator.hasRules)])];
  const [listed = label] = namesOf(HOST_DNS_PSEUDO_CONTAINER_ID, evaluator);
  if (!isIgnored)
    found.unlisted.push(...listUnlisted(chosen, [listed], addresses.slice(0, 1), evaluator));
  for (const name of hostNames.filter((each) => !current.includes(each)))
    found.warnings.push({ code: 'former-host', holder: label, name, address });
  if (isIgnored) found.warnings.push({ code: 'host-renamed', name: label, address });
  return { hostNames, hostLabel: { label, isIgnored } };
}

function nextWorkloadNames(
  previous: SavedNames,
  { workloads, isDetached }: LocalNameHolders,
  evaluator: RuleEvaluator,
  found: Findings,
) {
  const present = new Set(workloads.map(keyOf));
  const saved = new Map<string, string[]>();
  for (const [key, names] of previous.workloads) {
    const mayReturn = present.has(key) || (isContainerId(key) && !isDetached(key));
    const kept = names.filter(evaluator.hasRules);
    if (mayReturn && kept.length > 0) saved.set(key, kept);
  }
  const formerByPort = new Map<number, readonly string[]>();
  for (const workload of workloads.filter(({ id }) => id !== '')) {
    const { id, index, addresses, isRunning } = workload;
    const current = namesOf(id, evaluator).filter(evaluator.hasRules);
    const former = saved.get(keyOf(workload)) ?? [];
    // A name that has rules only through another host's CNAME must not displace a former name.
    const { applied } = evaluator.match({ addresses: [], labels: [...current, ...former] });
    if (current.some((name) => evaluator.targetsNamed(name).some((to) => applied.has(to)))) {
      saved.set(keyOf(workload), current);
      continue;
    }
    formerByPort.set(index, former);
    const holder = isContainerId(id) ? id.slice(0, 12) : toSafeWord(id, MAX_NAME_HOLDER_CHARS);
    for (const name of isRunning ? former : [])
      found.warnings.push({ code: 'former-workload', holder, name, address: addresses[0] });
  }
  return { workloads: evictAbsent(saved, present), formerByPort };
}

function nextVmNames(
  before: LocalNames,
  vms: LocalNameHolders['vms'],
  evaluator: RuleEvaluator,
  found: Findings,
) {
  const targetsOf = (label: string | null, id: string): string[] =>
    withSuffix(label, id).flatMap((name) => evaluator.targetsNamed(name));
  const present = new Set(vms.map(({ id }) => id));
  const saved = new Map(
    before.saved.vms.filter(([id, label]) => present.has(id) || targetsOf(label, id).length > 0),
  );
  const labelsByVm = new Map<string, readonly string[]>();
  const remote = vms.length === 0 ? null : findRemoteVms(evaluator);
  for (const { id, label: requested, addresses } of vms) {
    const hasRules = (label: string | null): boolean => targetsOf(label, id).length > 0;
    // A VM that migrates here keeps the name that it had on its previous host, so that the same
    // rules protect it. Any host can publish a name for the VM, so a name from a non-admin host
    // is used only if the VM would otherwise be unprotected. None can name a VM that is here.
    const arrived = before.labelsByVm.has(id) ? undefined : remote?.get(id);
    const isTrusted = arrived !== undefined && evaluator.facts.hasRole(arrived.origin, null);
    const otherTargets = evaluator.targetsOf({ addresses, labels: [] });
    const isOpen = !hasRules(requested) && otherTargets.length === 0;
    const inherited = isTrusted || isOpen ? arrived?.label : undefined;
    const previous = saved.get(id) ?? inherited ?? null;
    const addsRules = targetsOf(requested, id).some((target) => !otherTargets.includes(target));
    const mustKeep = hasRules(previous) || (otherTargets.length > 0 && addsRules);
    // A protected VM that has had no name so far gets none that could add rules.
    const label = mustKeep ? previous : requested;
    if (label !== null && (hasRules(label) || otherTargets.length > 0)) saved.set(id, label);
    else saved.delete(id);
    const [labels, listed] = [withSuffix(saved.get(id), id), namesOf(id, evaluator)];
    labelsByVm.set(id, labels);
    found.unlisted.push(...listUnlisted(labels, listed, addresses, evaluator));
    if (label === null && requested !== null)
      found.warnings.push({ code: 'outranked', name: requested, address: addresses[0] });
    if (label === null || requested === null) continue;
    const common = { name: label, address: addresses[0] };
    if (label !== requested) {
      const holder = id.slice(VM_OWNER_ID_PREFIX.length);
      found.warnings.push({ code: 'vm-renamed', holder, requested, ...common });
      continue;
    }
    const holder = listed.find((name) => withSuffix(label, id).indexOf(name) > 0);
    if (holder === undefined || !evaluator.hasRules(label)) continue;
    const owners = evaluator.addressesOf(evaluator.target(label).entries);
    if (owners.some((address) => addresses.includes(address))) continue;
    const code = owners.length > 0 ? 'vm-name-taken' : 'vm-name-free';
    found.warnings.push({ code, holder, ...common });
  }
  return { vms: evictAbsent(saved, present), labelsByVm };
}

/** Lists the labels of a host or VM that have rules but are not among its DNS names. */
const listUnlisted = (
  labels: readonly string[],
  listed: readonly string[],
  addresses: readonly Ip[],
  evaluator: RuleEvaluator,
): FormerName[] =>
  labels
    .filter((name) => !listed.includes(name) && evaluator.hasRules(name))
    .flatMap((name) => addresses.map((address) => ({ name, address })));

/** Returns the names of the address records that this host has registered for a workload. */
const namesOf = (id: string, { facts: { table, domain } }: RuleEvaluator): string[] => [
  ...new Set(
    [...table.entriesOfContainer(id)]
      .filter(isAddressRecord)
      .map(({ hostname }) => stripDnsDomain(hostname, domain)),
  ),
];

/** Returns the VMs on other hosts whose DNS name is the target of a rule, keyed by VM ID. */
function findRemoteVms({ meaningByTarget, facts }: RuleEvaluator) {
  const rankOf = (origin: PeerName): number => Number(facts.hasRole(origin, null));
  const entries = [...meaningByTarget.values()]
    .flatMap((meaning) => meaning.entries)
    .filter((entry) => isDnsNameChosenByVm(entry) && entry.origin !== facts.self)
    // The last entry for a VM wins, and a worker's must not displace an admin's.
    .sort((a, b) => rankOf(a.origin) - rankOf(b.origin));
  return new Map<string, { readonly label: string; readonly origin: PeerName }>(
    entries.map(({ containerId, hostname, origin }) => [
      containerId,
      { label: stripDnsDomain(hostname, facts.domain), origin },
    ]),
  );
}

function evictAbsent<T>(saved: Map<string, T>, present: ReadonlySet<string>): [string, T][] {
  const absent = [...saved.keys()].filter((key) => !present.has(key));
  for (const key of absent.slice(0, -MAX_ABSENT)) saved.delete(key);
  return [...saved];
}
