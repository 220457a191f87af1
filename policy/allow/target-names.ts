/**
 * Decides whose DNS names may select the target of a rule. Any host can publish any name for any
 * address. If all names counted, a worker could give another host's database the name of a public
 * web server, and so open it. A name therefore counts only if it was published by the host that
 * enforces the rule, by an admin, or by an approved gateway for the address.
 *
 * A password rotation turns the other admins into workers, which must not open the targets that
 * they named. This host therefore saves the names that it has accepted. A saved name keeps counting
 * after its publisher has lost its role, but only for the same address.
 */
import type { Ip } from '../../core/ip.js';
import type { Ipv4ToIpv6Mapping } from '../../core/ipv6-mapping.js';
import type { PeerName } from '../../core/peer-name.js';
import type { StoredState } from '../../core/stored-state.js';
import type { DnsNameTable } from '../../dns/name-table.js';
import { toReverseLookupName } from '../../dns/record-data.js';
import type { PolicyAuthority } from '../../mesh/members/enforced-policies.js';
import type { Mesh } from '../../mesh/mesh.js';
import { type AllowRule, isNamedEndpoint } from './rule.js';
import { type DnsNameLookup, RuleEvaluator, type TargetNameClaim } from './rule-evaluator.js';
import type { AllowRulesState } from './state.js';

/** Maximum number of saved names. Once it is reached, no further names are saved. */
const MAX_SAVED_NAMES = 20_000;
/** The container ID of a name that `weave dns-add` registered for an arbitrary address. */
const EXTERNAL_ADDRESS_ID = 'weave:extern';

/** Tells which hosts may currently name a target. */
export interface PublisherCheck {
  readonly self: PeerName;
  /** Returns whether a host is an admin, or an approved gateway for the address. */
  readonly hasRole: (origin: PeerName, address: Ip) => boolean;
}

/** Returns null if the network has no password, because all of its hosts are equally trusted. */
export function createPublisherCheck(network: {
  readonly mesh: Pick<Mesh, 'admitsLegacyPeers' | 'records'>;
  readonly authority: Pick<PolicyAuthority, 'members'> | null;
  readonly isGatewayFor: PublisherCheck['hasRole'];
}): PublisherCheck | null {
  const { mesh, authority, isGatewayFor } = network;
  if (authority === null) return null;
  const { members } = authority;
  // A Weave Net 2 router has the password, so it counts as an admin, but it has no certificate.
  const isLegacyPeer = (origin: PeerName): boolean =>
    mesh.admitsLegacyPeers() && !mesh.records.isOrigin(origin) && members.keyOf(origin) === null;
  return {
    self: members.name,
    hasRole: (origin, address) =>
      members.hasAdminCertificate(origin) || isLegacyPeer(origin) || isGatewayFor(origin, address),
  };
}

export class TargetNameAuthority {
  readonly #store: Pick<StoredState<Pick<AllowRulesState, 'targetNames'>>, 'state' | 'update'>;
  readonly #ipv6Mapping: () => Ipv4ToIpv6Mapping;
  /** The accepted claims of other hosts, formatted by `formatClaim`. */
  #saved: ReadonlySet<string> = new Set();
  #publishers: PublisherCheck | null = null;

  constructor(
    store: Pick<StoredState<Pick<AllowRulesState, 'targetNames'>>, 'state' | 'update'>,
    ipv6Mapping: () => Ipv4ToIpv6Mapping,
  ) {
    this.#store = store;
    this.#ipv6Mapping = ipv6Mapping;
  }

  /** Loads the saved names. Call this before any name from another host can arrive. */
  connect(publishers: PublisherCheck | null): void {
    this.#publishers = publishers;
    this.#saved = new Set(this.#store.state.targetNames);
  }

  /** Returns whether this host applies a claim to the traffic that it filters. */
  accepts(claim: TargetNameClaim): boolean {
    return claim.origin === this.#publishers?.self || this.#isAuthorised(claim);
  }

  /**
   * Predicts whether the host that has the address applies a claim. That host is inferred from the
   * name table, which a worker can falsify, so the result is only suitable for display.
   */
  isAcceptedByOwner(claim: TargetNameClaim, { table }: DnsNameLookup): boolean {
    if (this.#isAuthorised(claim)) return true;
    const { address: data, origin } = claim;
    const reverseName = toReverseLookupName({ type: data.includes(':') ? 'AAAA' : 'A', data });
    const owners = [...table.lookUpReverse(reverseName)]
      .filter(({ containerId }) => containerId !== EXTERNAL_ADDRESS_ID)
      .map((entry) => entry.origin);
    const isLocal = owners.length === 0 || owners.some((one) => one === table.localPeer);
    return isLocal ? origin === table.localPeer : owners.includes(origin);
  }

  /**
   * Saves the claims that currently select a target. A saved claim is dropped when its target has
   * no rules, or when its publisher deletes the name while it still has its role.
   */
  remember(
    rules: readonly AllowRule[],
    names: DnsNameLookup & { readonly table: Pick<DnsNameTable, 'hasEntriesOf'> },
  ): void {
    const publishers = this.#publishers;
    if (publishers === null) return;
    const current = new Set<string>();
    const evaluator = new RuleEvaluator(rules, names, this.#ipv6Mapping(), (claim) => {
      const isAccepted = this.accepts(claim);
      if (isAccepted && claim.origin !== publishers.self) current.add(formatClaim(claim));
      return isAccepted;
    });
    const targets = new Set(evaluator.targets.filter(isNamedEndpoint));
    for (const target of targets) evaluator.targetEntriesOf(target);
    const kept = [...this.#saved].filter((text) => {
      const { target, address, origin } = parseClaim(text);
      const isDeleted = names.table.hasEntriesOf(origin) && publishers.hasRole(origin, address);
      return current.has(text) || (targets.has(target) && !isDeleted);
    });
    const targetNames = [...new Set([...kept, ...current])].slice(0, MAX_SAVED_NAMES);
    if (targetNames.length === this.#saved.size && targetNames.every((one) => this.#saved.has(one)))
      return;
    this.#saved = new Set(targetNames);
    this.#store.update({ targetNames });
  }

  #isAuthorised(claim: TargetNameClaim): boolean {
    if (this.#publishers === null) return true;
    return (
      this.#publishers.hasRole(claim.origin, claim.address) || this.#saved.has(formatClaim(claim))
    );
  }
}

const formatClaim = ({ target, address, origin }: TargetNameClaim): string =>
  `${target} ${address} ${origin}`;

function parseClaim(text: string): TargetNameClaim {
  const [target = '', address = '', origin = ''] = text.split(' ');
  return { target, address: address as Ip, origin: Number(origin) as PeerName };
}
