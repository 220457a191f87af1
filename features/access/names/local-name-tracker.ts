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
import type { DnsNameTable } from '../../../dns/name-table.ts';
import { EXPOSED_HOST_OWNER_ID, VM_OWNER_ID_PREFIX } from '../../../ipam/allocator-types.ts';
import { HOST_DNS_PSEUDO_CONTAINER_ID, isContainerId } from '../../../lib/core/containers.ts';
import { nameSuffixOf, stripDnsDomain } from '../../../lib/core/domain-name.ts';
import { type Ip, isIpv6 } from '../../../lib/core/ip.ts';
import { formatPeerName, type PeerName } from '../../../lib/core/peer-name.ts';
import { toSafeWord } from '../../../lib/core/untrusted-text.ts';
import { longSuffixOf } from '../../../workloads/names/vm-name-registrar.ts';
import { isVmId } from '../../../workloads/vms/vm-registry.ts';
import type { FormerName, RuleNamesState } from '../state.ts';
import { isDnsNameChosenByVm, type RuleEvaluator } from './rule-evaluator.ts';
import { MAX_NAME_HOLDER_CHARS, type RuleNameWarning } from './rule-name-notices.ts';
import type { PublisherCheck } from './target-record-trust.ts';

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

export interface LocalNamesContext {
  readonly evaluator: RuleEvaluator;
  readonly table: Pick<DnsNameTable, 'entriesOfContainer'>;
  readonly domain: string;
  readonly publishers: PublisherCheck;
}

/**
 * Returns whether a `weave dns-remove` command matches a DNS name, given the ID and addresses of
 * the host, workload or VM that has the name.
 */
export type RemovalMatcher = (name: string, id: string, addresses: readonly Ip[]) => boolean;

type LocalNamesState = Pick<RuleNamesState, 'hostNames' | 'hostLabel' | 'workloads' | 'vms'>;

/**
 * Returns the key under which a workload's DNS names are saved. A container is keyed by its ID,
 * which survives restarts. Other workloads are also keyed by interface index, so that each
 * attachment counts as a new workload.
 */
const keyOf = ({ id, index }: WorkloadPort): string => (isContainerId(id) ? id : `${id}@${index}`);

/** Returns a DNS label, followed by the suffixed variants that are used if the label is taken. */
const withSuffix = (label: string, id: string): string[] => [
  label,
  `${label}-${nameSuffixOf(id)}`,
  ...(isVmId(id) ? [`${label}-${longSuffixOf(id)}`] : []),
];

export class LocalNameTracker {
  warnings: RuleNameWarning[] = [];
  /** The DNS names under which this host is the target of an access rule. */
  hostLabels: readonly string[];
  #hostLabel: LocalNamesState['hostLabel'];
  readonly #labelsByWorkload: Map<string, string[]>;
  readonly #labelByVm: Map<string, string>;
  #formerWorkloadNames = new Map<string, readonly string[]>();
  /**
   * The names whose rules protect this host or one of its VMs although DNS lists it under another
   * name, usually because the requested name was taken.
   */
  #protectedNamesNotInDns: FormerName[] = [];
  #holders: LocalNameHolders | null = null;

  constructor({ hostNames, hostLabel, workloads, vms }: LocalNamesState) {
    this.hostLabels = hostNames;
    this.#hostLabel = hostLabel;
    this.#labelsByWorkload = new Map(workloads);
    this.#labelByVm = new Map(vms);
  }

  get state(): LocalNamesState {
    return {
      hostNames: [...this.hostLabels],
      hostLabel: this.#hostLabel,
      workloads: [...this.#labelsByWorkload],
      vms: [...this.#labelByVm],
    };
  }

  /**
   * Whether the access rules for this host's current hostname are ignored, because the host took
   * that name while other rules already protected it.
   */
  get isHostLabelIgnored(): boolean {
    return this.#hostLabel?.isIgnored === true;
  }

  /**
   * The names that protect this host, its workloads and its VMs but are not in DNS. Without them,
   * `weave trace` would report the target as open, and `weave doctor` its rules as unused.
   */
  get formerNames(): FormerName[] {
    const names = this.warnings.flatMap(({ code, name, address }) =>
      (code === 'former-host' || code === 'former-workload') && address !== undefined
        ? { name, address }
        : [],
    );
    return names.concat(this.#protectedNamesNotInDns);
  }

  formerNamesOf(port: WorkloadPort): readonly string[] {
    return this.#formerWorkloadNames.get(keyOf(port)) ?? [];
  }

  pinnedVmLabel(id: string): string | null {
    return this.#labelByVm.get(id) ?? null;
  }

  vmLabelsOf(id: string): readonly string[] {
    const label = this.#labelByVm.get(id);
    return label === undefined ? [] : withSuffix(label, id);
  }

  update(subjects: LocalNameHolders, context: LocalNamesContext): void {
    this.warnings = [];
    this.#protectedNamesNotInDns = [];
    this.#updateHost(subjects.host, context);
    this.#updateWorkloads(subjects, context);
    this.#updateVms(subjects.vms, context);
    this.#reportOutrankedNames(subjects, context);
    this.#holders = subjects;
  }

  /** Deletes the saved names of a container that was removed, and so cannot start again. */
  forgetContainer(id: string): void {
    this.#labelsByWorkload.delete(id);
  }

  /**
   * Deletes the saved names that match a `weave dns-remove` command, so their rules stop applying.
   * Returns whether there were any.
   */
  release(matcher: RemovalMatcher): boolean {
    if (this.#holders === null) return false;
    let hasMatched = false;
    const matches: RemovalMatcher = (...label) => {
      const isMatch = matcher(...label);
      hasMatched ||= isMatch;
      return isMatch;
    };
    const { host, workloads, vms } = this.#holders;
    this.hostLabels = this.hostLabels.filter(
      (name) => !matches(name, EXPOSED_HOST_OWNER_ID, host.addresses),
    );
    for (const workload of workloads) {
      const names = this.#labelsByWorkload.get(keyOf(workload));
      const left = names?.filter((name) => !matches(name, workload.id, workload.addresses));
      if (left !== undefined) this.#labelsByWorkload.set(keyOf(workload), left);
    }
    for (const { id, addresses } of vms) {
      if (this.vmLabelsOf(id).some((name) => matches(name, id, addresses)))
        this.#labelByVm.delete(id);
    }
    return hasMatched;
  }

  #updateHost({ label, addresses }: LocalNameHolders['host'], context: LocalNamesContext): void {
    const { evaluator, publishers } = context;
    const [address] = addresses;
    const hasRules = (name: string): boolean => evaluator.targetsNamed(name).length > 0;
    // A host that was certified with a suffix is also protected under the name that it asked for.
    const id = formatPeerName(publishers.self);
    const requested = label.replace(new RegExp(`-${nameSuffixOf(id)}$`), '');
    const chosen = withSuffix(requested, id);
    const given = namesOf(EXPOSED_HOST_OWNER_ID, context);
    const saved = this.hostLabels.filter(hasRules);
    // Find the rule targets that match this host by address or by a saved name. A new hostname has
    // no effect here, because the evaluator ignores this host's own DNS record.
    const otherTargets = evaluator.targetsOf({ addresses, labels: saved });
    const addsRules = chosen.some((name) =>
      evaluator.targetsNamed(name).some((target) => !otherTargets.includes(target)),
    );
    const isNew = this.#hostLabel !== null && this.#hostLabel.label !== label;
    const isIgnored = (isNew || this.isHostLabelIgnored) && addsRules && otherTargets.length > 0;
    this.#hostLabel = { label, isIgnored };
    const current = [...(isIgnored ? [] : chosen), ...given];
    this.hostLabels = [...new Set([...saved, ...current.filter(hasRules)])];
    const [listed = label] = namesOf(HOST_DNS_PSEUDO_CONTAINER_ID, context);
    if (!isIgnored) this.#addUnlistedNames(chosen, [listed], addresses.slice(0, 1), evaluator);
    for (const name of this.hostLabels.filter((saved) => !current.includes(saved)))
      this.warnings.push({ code: 'former-host', holder: label, name, address });
    if (isIgnored) this.warnings.push({ code: 'host-renamed', name: label, address });
  }

  #updateWorkloads({ workloads, isDetached }: LocalNameHolders, context: LocalNamesContext): void {
    const hasRules = (name: string): boolean => context.evaluator.targetsNamed(name).length > 0;
    const present = new Set(workloads.map(keyOf));
    for (const [key, names] of this.#labelsByWorkload) {
      const mayReturn = present.has(key) || (isContainerId(key) && !isDetached(key));
      if (mayReturn && names.some(hasRules))
        this.#labelsByWorkload.set(key, names.filter(hasRules));
      else this.#labelsByWorkload.delete(key);
    }
    this.#formerWorkloadNames = new Map();
    for (const workload of workloads.filter(({ id }) => id !== '')) {
      const { id, addresses, isRunning } = workload;
      const current = namesOf(id, context).filter(hasRules);
      const former = this.#labelsByWorkload.get(keyOf(workload)) ?? [];
      // A name that has rules only through another host's CNAME must not displace a former name.
      const { applied } = context.evaluator.match({
        addresses: [],
        labels: [...current, ...former],
      });
      const targets = current.flatMap((name) => context.evaluator.targetsNamed(name));
      if (targets.some((target) => applied.has(target))) {
        this.#labelsByWorkload.set(keyOf(workload), current);
        continue;
      }
      this.#formerWorkloadNames.set(keyOf(workload), former);
      const holder = isContainerId(id) ? id.slice(0, 12) : toSafeWord(id, MAX_NAME_HOLDER_CHARS);
      if (!isRunning) continue;
      for (const name of former)
        this.warnings.push({ code: 'former-workload', holder, name, address: addresses[0] });
    }
    evictAbsent(this.#labelsByWorkload, present);
  }

  #updateVms(vms: LocalNameHolders['vms'], context: LocalNamesContext): void {
    const { evaluator } = context;
    const targetsOf = (label: string | null, id: string): string[] =>
      label === null ? [] : withSuffix(label, id).flatMap((name) => evaluator.targetsNamed(name));
    const present = new Set(vms.map(({ id }) => id));
    for (const [id, label] of this.#labelByVm) {
      if (!present.has(id) && targetsOf(label, id).length === 0) this.#labelByVm.delete(id);
    }
    const remote = vms.length === 0 ? new Map<string, never>() : findRemoteVms(context);
    // Another host cannot name a VM that is already here.
    for (const { id } of this.#holders?.vms ?? []) remote.delete(id);
    for (const { id, label: requested, addresses } of vms) {
      const hasRules = (label: string | null): boolean => targetsOf(label, id).length > 0;
      // A VM that migrates here keeps the name that it had on its previous host, so that the same
      // rules protect it. Any host can publish a name for the VM, so a name from a non-admin host
      // is used only if the VM would otherwise be unprotected.
      const arrived = remote.get(id);
      const isTrusted = arrived !== undefined && context.publishers.hasRole(arrived.origin, null);
      const otherTargets = evaluator.targetsOf({ addresses, labels: [] });
      const isOpen = !hasRules(requested) && otherTargets.length === 0;
      const inherited = isTrusted || isOpen ? arrived?.label : undefined;
      const previous = this.#labelByVm.get(id) ?? inherited ?? null;
      const addsRules = targetsOf(requested, id).some((target) => !otherTargets.includes(target));
      const mustKeep = hasRules(previous) || (otherTargets.length > 0 && addsRules);
      // A protected VM that has had no name so far gets none that could add rules.
      const label = mustKeep ? previous : requested;
      if (label !== null && (hasRules(label) || otherTargets.length > 0))
        this.#labelByVm.set(id, label);
      else this.#labelByVm.delete(id);
      const listed = namesOf(id, context);
      this.#addUnlistedNames(this.vmLabelsOf(id), listed, addresses, evaluator);
      if (label === null && requested !== null)
        this.warnings.push({ code: 'outranked', name: requested, address: addresses[0] });
      if (label === null || requested === null) continue;
      const common = { name: label, address: addresses[0] };
      if (label !== requested) {
        const holder = id.slice(VM_OWNER_ID_PREFIX.length);
        this.warnings.push({ code: 'vm-renamed', holder, requested, ...common });
        continue;
      }
      const holder = listed.find((name) => withSuffix(label, id).indexOf(name) > 0);
      if (holder === undefined || evaluator.targetsNamed(label).length === 0) continue;
      const owners = evaluator.addressesOf(evaluator.entriesOf(label));
      if (owners.some((address) => addresses.includes(address))) continue;
      const code = owners.length > 0 ? 'vm-name-taken' : 'vm-name-free';
      this.warnings.push({ code, holder, ...common });
    }
    evictAbsent(this.#labelByVm, present);
  }

  /** Records the labels of a host or VM that have rules but are not among its DNS names. */
  #addUnlistedNames(
    labels: readonly string[],
    listed: readonly string[],
    addresses: readonly Ip[],
    evaluator: RuleEvaluator,
  ): void {
    for (const name of labels) {
      if (listed.includes(name) || evaluator.targetsNamed(name).length === 0) continue;
      this.#protectedNamesNotInDns.push(...addresses.map((address) => ({ name, address })));
    }
  }

  /** Warns about names from other hosts or VMs that would have widened access to a local target. */
  #reportOutrankedNames(
    { host, workloads, vms }: LocalNameHolders,
    { evaluator, publishers }: LocalNamesContext,
  ): void {
    const lanTargets = [...evaluator.namedAddresses.keys()]
      .filter((address) => !isIpv6(address))
      .map((address) => ({ address, addresses: [address], labels: [] }))
      .filter((target) => evaluator.match(target).ignored.size > 0)
      .filter(({ address }) => publishers.gatewaysOf(address).includes(publishers.self));
    for (const identity of [
      { ...host, labels: this.hostLabels },
      ...workloads.map((workload) => ({ ...workload, labels: this.formerNamesOf(workload) })),
      ...vms.map((vm) => ({ ...vm, labels: this.vmLabelsOf(vm.id), isVm: true })),
      ...lanTargets,
    ]) {
      for (const name of evaluator.match(identity).ignored)
        this.warnings.push({ code: 'outranked', name, address: identity.addresses[0] });
    }
  }
}

/** Returns the names of the address records that this host has registered for a workload. */
const namesOf = (id: string, { table, domain }: LocalNamesContext): string[] => [
  ...new Set(
    [...table.entriesOfContainer(id)]
      .filter(isAddressRecord)
      .map(({ hostname }) => stripDnsDomain(hostname, domain)),
  ),
];

/** Returns the VMs on other hosts whose DNS name is the target of a rule, keyed by VM ID. */
function findRemoteVms({ evaluator, domain, publishers }: LocalNamesContext) {
  const rankOf = (origin: PeerName): number => Number(publishers.hasRole(origin, null));
  const entries = evaluator.namedTargets
    .flatMap((target) => evaluator.entriesOf(target))
    .filter((entry) => isDnsNameChosenByVm(entry) && entry.origin !== publishers.self)
    // The last entry for a VM wins, and a worker's must not displace an admin's.
    .sort((a, b) => rankOf(a.origin) - rankOf(b.origin));
  return new Map<string, { readonly label: string; readonly origin: PeerName }>(
    entries.map(({ containerId, hostname, origin }) => [
      containerId,
      { label: stripDnsDomain(hostname, domain), origin },
    ]),
  );
}

function evictAbsent(saved: Map<string, unknown>, present: ReadonlySet<string>): void {
  const absent = [...saved.keys()].filter((key) => !present.has(key));
  for (const key of absent.slice(0, -MAX_ABSENT)) saved.delete(key);
}
