/** Tells DNS and the data plane what each worker may use, and explains what they refuse. */

import { isDeepStrictEqual } from 'node:util';
import type { AddressGuardTable } from '../../../fastdp/address-guard.ts';
import { memoise } from '../../../lib/core/caches.ts';
import { RequestError } from '../../../lib/core/errors.ts';
import { derive, type Fact, OwnedFact } from '../../../lib/core/facts.ts';
import {
  coversSubject,
  EVERY_SUBJECT,
  formatGrantCommand,
  isGrantSubject,
  networkSubject,
} from '../../../lib/core/grant.ts';
import {
  anyCidrContains,
  type Cidr,
  cidrCovers,
  cidrsOverlap,
  getCidrBounds,
  type Ip,
  parseIpOrNull,
  toHostCidr,
} from '../../../lib/core/ip.ts';
import { formatIpv4, type Ipv4 } from '../../../lib/core/numeric-ipv4.ts';
import { formatPeerName, type PeerName } from '../../../lib/core/peer-name.ts';
import type { Problem } from '../../../lib/core/problem.ts';
import { sh } from '../../../lib/core/shell.ts';
import { truncateForErrorMessage } from '../../../lib/core/untrusted-text.ts';
import type { PolicyAuthority } from '../../../mesh/members/enforced-policies.ts';
import { hostHolder, tokenHolder } from '../../../mesh/members/grants.ts';
import type { PolicyChange } from '../../../mesh/members/network-membership.ts';
import { GRANT_MISSING } from '../problems.ts';
import type { GuardedAddress } from '../state.ts';
import { deriveNeedsGuard } from './after-last-worker.ts';
import { type GrantsContext, type GuardedAddresses, GuardedNames } from './guarded-names.ts';

/** How long a refused frame is remembered. The data plane reports one per host and second. */
const REFUSAL_MS = 60_000;
/**
 * The number of reports that make a warning. Fewer can come from a change that is still spreading.
 */
const MIN_REFUSALS = 3;
const MAX_WARNINGS = 20;
const NO_ADDRESSES: GuardedAddresses = new Map();

/** Addresses, the workers that may use them, and the grant that a worker needs, if one would do. */
interface GuardedGroup {
  readonly subject: string | null;
  readonly cidrs: readonly Cidr[];
  readonly workers: readonly PeerName[];
  readonly isLocal?: boolean;
}

export class GrantService {
  readonly #context: GrantsContext;
  readonly #authority: PolicyAuthority;
  readonly #names: GuardedNames | null;
  /** The addresses that stay guarded only because nftables may still trust them. */
  readonly #lingering = new OwnedFact<readonly GuardedAddress[]>([]);
  readonly #rows = derive(() => [...this.addresses.values(), ...this.#lingering.value], Object.is);
  readonly #isNeeded: Fact<boolean>;
  readonly #table = derive(() => {
    if (!this.#isNeeded.value) return null;
    const { admins } = this.#authority.members.grants;
    const groups = [...this.#listSubjectGroups(), this.#findLocalGroup(), ...this.#listLanGroups()];
    return { admins, groups };
  });
  readonly #cidrsOf = memoise(({ address }: { readonly address: Ip }) =>
    this.#context.hostDeps.ipv6Mapping.withDerived([toHostCidr(address)]),
  );
  #tableInForce: AddressGuardTable | null = null;
  /** The latest refused source address of each worker. */
  readonly #refusals = new Map<PeerName, { address: Ip; count: number; atMs: number }>();

  constructor(context: GrantsContext, authority: PolicyAuthority) {
    const { names, sleeve, env, facts } = context;
    this.#context = context;
    this.#authority = authority;
    this.#isNeeded = deriveNeedsGuard(env.clock, authority.members);
    this.#names = names && new GuardedNames(context, authority.members, names);
    sleeve.onAddressRefused = (host, address) => {
      const atMs = env.clock.nowMs();
      const last = this.#refusals.get(host);
      const count = last !== undefined && atMs - last.atMs < REFUSAL_MS ? last.count + 1 : 1;
      this.#refusals.set(host, { address, count, atMs });
    };
    env.health.watch(() => this.#listProblems());
    facts.cutOffTargets.provide(() => {
      const entries = facts.publications.value.flatMap(({ text, target, address }) => {
        const missing = target.workload && address ? this.explain(address) : null;
        return missing?.blocksTraffic ? [[text, missing] as const] : [];
      });
      return new Map(entries);
    });
  }

  /** The addresses that the current records tie to a grant, and that new tables may thus trust. */
  get addresses(): GuardedAddresses {
    return this.#names?.guarded.value.addresses ?? NO_ADDRESSES;
  }

  /**
   * Gives the data plane its table, and saves the guarded addresses.
   * @param trusted The addresses that each version of the tables trusts, which stay guarded too.
   */
  guard(trusted: readonly GuardedAddresses[]): void {
    const { sleeve, store } = this.#context;
    this.#names?.guarded.keep();
    const [current, lingering] = [this.addresses, new Map<string, GuardedAddress>()];
    for (const addresses of trusted.filter((each) => each !== current))
      for (const [key, row] of addresses) if (!current.has(key)) lingering.set(key, row);
    this.#lingering.value = [...lingering.values()];
    const table = this.#table.value;
    const guardedAddresses = table === null ? [] : this.#rows.value;
    if (!isDeepStrictEqual(guardedAddresses, store.state.guardedAddresses))
      store.update({ guardedAddresses });
    if (table !== this.#tableInForce) sleeve.setAddressGuard(table);
    this.#tableInForce = table;
  }

  get #groups(): readonly GuardedGroup[] {
    return this.#table.value?.groups ?? [];
  }

  /**
   * Grants subjects to a worker, or withdraws them. Returns those that changed.
   * @param host The worker's name or peer name, or `token:ID` for all workers of a join token.
   * @throws {RequestError} `not-admin`, `grant-refused` or `membership-full`.
   */
  change(
    host: string,
    subjects: readonly string[],
    isActive: boolean,
    isForRule = false,
  ): string[] {
    const { members, assertAdmin } = this.#authority;
    assertAdmin();
    const peer = members.hostNames.resolve(host);
    const key = peer === null ? null : members.store.acceptedKeyOf(peer);
    const { byHolder, admins } = members.grants;
    const holder = key === null ? host : hostHolder(key);
    const signed = byHolder.get(holder);
    if (signed === undefined)
      throw refusal(
        `no member is called ${truncateForErrorMessage(host)}; see 'weave status members'`,
      );
    if (key?.isAdmin && isActive) return [];
    const granted = key && admins.has(key.name) ? [EVERY_SUBJECT, ...signed] : signed;
    const changed = [...new Set(subjects)].filter((each) => granted.includes(each) !== isActive);
    if (!isActive) {
      const remaining = granted.filter((each) => !subjects.includes(each));
      const kept = key?.isAdmin
        ? subjects
        : subjects.filter((each) => coversSubject(remaining, each));
      if (kept.length > 0)
        throw refusal(
          `${host} would keep ${kept.join(', ')}, because it ${key?.isAdmin ? 'is an admin' : `has ${remaining.join(', ')}`}`,
        );
      const token = tokenHolder(key?.tokenId ?? null);
      const shared = byHolder
        .get(token)
        ?.filter((each) => subjects.some((subject) => coversSubject([each], subject)));
      if (shared?.length)
        throw refusal(
          `${host} has ${shared.join(', ')} from its join token; to withdraw that from all of the token's hosts, run '${sh`weave grant --remove ${token} ${shared}`}'`,
        );
      const unknown = subjects.find(
        (each) => !granted.includes(each) && !members.store.policies.has(`grant ${each} ${holder}`),
      );
      // A typo must not pass for a withdrawal.
      if (unknown !== undefined)
        throw refusal(`${host} has no grant for ${unknown}; see 'weave status members'`);
    }
    members.setPolicies(
      changed.map((each) => ({ type: 'grant', text: `${each} ${holder}`, isActive })),
      isForRule,
    );
    return changed;
  }

  /** Grants names to the workers that run them now. Returns lines such as `web on server`. */
  grantToHolders(names: readonly string[]): string[] {
    return (this.#names?.listHolders(names) ?? []).map(({ host, subject }) => {
      this.change(formatPeerName(host), [subject], true, true);
      return `${subject} on ${this.#nameOf(host)}`;
    });
  }

  /** Lists the grants with which this admin's workloads would keep running if it were a worker. */
  listOwnGrants(): PolicyChange[] {
    const { members } = this.#authority;
    const key = members.store.acceptedKeyOf(members.name);
    if (key === null) return [];
    const subjects = new Set([
      ...this.#context.facts.ownDockerSubjects.value,
      ...(this.#names?.listOwnRuleNames() ?? []),
    ]);
    return [...subjects]
      .filter(isGrantSubject)
      .map((each) => ({ type: 'grant', text: `${each} ${hostHolder(key)}`, isActive: true }));
  }

  /** Returns the names of an address that only its own host accepts, for lack of a grant. */
  listUngrantedNames(address: Ip): string[] {
    return this.#listUngranted().flatMap((it) => (it.address === address ? it.subject : []));
  }

  /** Explains why the workload with this name or address is refused, or returns null. */
  explain(nameOrAddress: string): { reason: string; fix: string; blocksTraffic: boolean } | null {
    const missing = this.#listUngranted().find(({ subject, address }) =>
      [subject, address].includes(nameOrAddress),
    );
    if (missing === undefined) return null;
    const { host, subject, address } = missing;
    const localOnly = this.#rows.value.flatMap((row) =>
      row.isLocalOnly && row.address === address ? row.subject : [],
    );
    return {
      reason: `${this.#nameOf(host)} has no grant for ${subject}`,
      fix: this.#advise(host, [subject]),
      blocksTraffic: this.#groups
        .filter((group) => !localOnly.some((each) => each === group.subject))
        .some((group) => isRefused(group, host, parseIpOrNull(address))),
    };
  }

  #listSubjectGroups(): GuardedGroup[] {
    const { facts, hostDeps } = this.#context;
    // A name usually has a record for the derived IPv6 address too.
    const cidrsBySubject = new Map<string, Map<string, Cidr>>();
    const add = (subject: string, cidrs: readonly Cidr[], suffix = ''): void => {
      const all = cidrsBySubject.getOrInsertComputed(subject, () => new Map());
      for (const cidr of cidrs) all.set(cidr.address + suffix, cidr);
    };
    for (const row of this.#rows.value) add(row.subject, this.#cidrsOf(row));
    for (const { network, subnet } of facts.dockerClaims.value)
      add(
        networkSubject(network),
        hostDeps.ipv6Mapping.withDerived([subnet]),
        `/${subnet.prefixLength}`,
      );
    return [...cidrsBySubject].map(([subject, cidrs]) =>
      this.#toGroup(subject, [...cidrs.values()]),
    );
  }

  /** This host's addresses are its workloads' gateway, so it guards them even if it is a worker. */
  #findLocalGroup(): GuardedGroup {
    const { host, localPeer } = this.#context;
    const workloads = this.#rows.value.filter(
      ({ origin, subject }) => origin === localPeer && subject === EVERY_SUBJECT,
    );
    const cidrs = new Map<Ip, Cidr>();
    for (const each of [...host.exposedCidrs(), ...workloads])
      for (const cidr of this.#cidrsOf(each)) cidrs.set(cidr.address, cidr);
    return { ...this.#toGroup(EVERY_SUBJECT, [...cidrs.values()]), isLocal: true };
  }

  #toGroup(subject: string, cidrs: readonly Cidr[]): GuardedGroup {
    const { grants, hostNames } = this.#authority.members;
    const workers = grants.listWorkers(subject);
    // A host needs no grant for its own name.
    const named = hostNames.peerNamed(subject);
    if (named !== null && grants.byWorker.has(named) && !workers.includes(named))
      workers.push(named);
    return { subject, cidrs, workers };
  }

  /** A LAN is open to its gateways, and to those of the LANs around it. */
  #listLanGroups(): GuardedGroup[] {
    const lans = this.#context.facts.approvedLans.value;
    const cidrs = lans.map(({ cidr }) => cidr);
    return cidrs.map((cidr) => ({
      subject: null,
      cidrs: excludeCidrs(
        cidr,
        cidrs.filter(({ prefixLength }) => prefixLength > cidr.prefixLength),
      ),
      workers: lans.flatMap((other) => (cidrCovers(other.cidr, cidr) ? other.gateways : [])),
    }));
  }

  #listUngranted(hosts = [...this.#authority.members.grants.byWorker.keys()]) {
    const containers = this.#context.facts.ungrantedContainers.value;
    return [...containers, ...(this.#names?.listUngranted(hosts) ?? [])];
  }

  /** A worker reports its own missing grants. Other hosts report it only if it sends regardless. */
  #listProblems(): Problem[] {
    const { localPeer, env } = this.#context;
    const { admins, byWorker } = this.#authority.members.grants;
    for (const [host, { atMs }] of this.#refusals)
      if (env.clock.nowMs() - atMs >= REFUSAL_MS) this.#refusals.delete(host);
    // A removed host has no grants, and a problem of its own.
    if (!admins.has(localPeer) && !byWorker.has(localPeer)) return [];
    const hosts = [localPeer, ...this.#refusals.keys()].filter((host) => byWorker.has(host));
    const ungranted = hosts.length > 0 ? this.#listUngranted(hosts) : [];
    const subjects = [
      ...new Set(ungranted.flatMap(({ host, subject }) => (host === localPeer ? subject : []))),
    ];
    const forgeries = [...this.#refusals].flatMap(([host, { address, count }]) => {
      const missing = this.#groups
        .filter((group) => isRefused(group, host, address))
        .map(({ subject }) => subject);
      // An admin lacks no grant. Its frames are refused only on their way to a published port.
      if (count < MIN_REFUSALS || missing.length === 0 || admins.has(host)) return [];
      const name = this.#nameOf(host);
      const owners = missing.map((each) =>
        each === EVERY_SUBJECT ? 'this host or an admin' : (each ?? 'a routed network'),
      );
      // Advise a grant only for an address that the host publishes, or that only an operator named.
      const rows = this.#rows.value.filter((row) => row.address === address);
      const isUnclaimed = rows.every(
        ({ origin, subject }) => admins.has(origin) && subject !== EVERY_SUBJECT,
      );
      const own =
        ungranted.find((each) => each.host === host && each.address === address) ??
        (isUnclaimed ? rows[0] : undefined);
      const remove = sh`if the host may be hacked, run 'weave remove ${name}' on an admin`;
      return GRANT_MISSING.create(
        `grants/${name}`,
        `${name} keeps sending from ${address} without a grant, so those frames are dropped; the address belongs to ${[...new Set(owners)].join(', ')}`,
        own ? `${this.#advise(host, [own.subject])}; ${remove}` : remove,
      );
    });
    if (subjects.length === 0) return forgeries.slice(0, MAX_WARNINGS);
    const shown = subjects.sort().slice(0, MAX_WARNINGS);
    const text = `this host has no grant for ${shown.join(', ')}, so the other hosts refuse those workloads or their names`;
    return [
      GRANT_MISSING.create('grants', text, this.#advise(localPeer, shown)),
      ...forgeries.slice(0, MAX_WARNINGS),
    ];
  }

  #advise(host: PeerName, subjects: readonly string[]): string {
    return `if you put it there, run '${formatGrantCommand(this.#nameOf(host), subjects)}' on an admin`;
  }

  #nameOf(host: PeerName): string {
    return this.#authority.members.hostNames.labelOf(host);
  }
}

/** Returns the parts of an IPv4 network that are in none of the holes. */
function excludeCidrs(network: Cidr, holes: readonly Cidr[]): Cidr[] {
  const overlapping = holes.filter((hole) => cidrsOverlap(hole, network));
  if (overlapping.length === 0) return [network];
  if (overlapping.some((hole) => cidrCovers(hole, network))) return [];
  const [first, last] = getCidrBounds(network);
  return [first, (first + last + 1n) / 2n].flatMap((start) =>
    excludeCidrs(
      { address: formatIpv4(Number(start) as Ipv4), prefixLength: network.prefixLength + 1 },
      overlapping,
    ),
  );
}

const isRefused = ({ workers, cidrs }: GuardedGroup, host: PeerName, address: Ip | null): boolean =>
  address !== null && !workers.includes(host) && anyCidrContains(cidrs, address);

const refusal = (text: string): RequestError => new RequestError('grant-refused', text, 409);
