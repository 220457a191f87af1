/**
 * Lists the names and networks that exist in the overlay, which a rule's target can match, and
 * finds out where the others were last seen.
 */

import { type DnsNameEntry, isLiveNameEntry } from '../../../dns/name-entry.ts';
import { lazy } from '../../../lib/core/caches.ts';
import { isContainerId } from '../../../lib/core/containers.ts';
import { stripDnsDomain, toDnsLabel } from '../../../lib/core/domain-name.ts';
import { type Cidr, parseCidr, parseIpOrNull, toHostCidr } from '../../../lib/core/ip.ts';
import type { PeerName } from '../../../lib/core/peer-name.ts';
import type { PolicyAuthority } from '../../../mesh/members/enforced-policies.ts';
import { type AccessContext, getHostIdentity, type WithDns } from '../context.ts';
import type { Enforcement } from '../enforcement.ts';
import type { AdminGate } from '../guards/admin-gate.ts';
import type { GrantService } from '../guards/grant-service.ts';
import { isHostAbsent } from '../names/name-facts.ts';
import { isStaticEntry } from '../names/target-record-trust.ts';
import type { RuleFaultExchange } from '../rules/rule-faults.ts';
import type { RuleSource } from '../rules/rule-source.ts';

/** The context of the commands and diagnostics, which exist only in a network with a password. */
export interface CommandContext extends AccessContext {
  readonly authority: PolicyAuthority;
  readonly enforcement: Enforcement;
  readonly source: RuleSource;
  readonly faults: RuleFaultExchange;
  readonly gate: AdminGate;
  /** Null if grants do not apply. */
  readonly grants: Pick<GrantService, 'grantToHolders' | 'listUngrantedNames' | 'explain'> | null;
}

/**
 * What a rule's target can match, in addition to DNS records. The lists can be long, so each is
 * computed on first use and then kept. Create a new object for each request.
 */
export class KnownTargets {
  readonly domain: string;
  readonly ruleNames: Enforcement['names'];
  readonly #context: WithDns<CommandContext>;
  readonly #projects = lazy(() => indexProjects(this.#context.names.table.all(), this.domain));
  readonly #idle = lazy(() => listIdleNames(this.#context));

  constructor(context: WithDns<CommandContext>) {
    this.#context = context;
    this.domain = context.names.domain;
    this.ruleNames = context.enforcement.names;
  }

  /** Returns all hosts' names, and the targets that match this host, its workloads or its VMs. */
  readonly names = lazy(() => listKnownNames(this.#context));

  /** Returns every name that a host or a workload has, including the stopped ones. */
  readonly allNames = lazy((): ReadonlySet<string> => {
    const inDns = [...this.#context.names.table.all()]
      .filter(isLiveNameEntry)
      .map(({ hostname }) => stripDnsDomain(hostname, this.domain));
    return new Set([
      ...inDns,
      ...this.names(),
      ...this.#idle().keys(),
      ...this.absentHosts().keys(),
    ]);
  });

  /** Returns the names of Compose services without their projects, such as `db` for `db.shop`. */
  serviceNames(): Iterable<string> {
    return this.#projects().keys();
  }

  /** Returns the overlay's subnets, the advertised LANs and the addresses that have a DNS name. */
  readonly networks = lazy(() => listKnownNetworks(this.#context));

  explainMissingGrant(name: string): { reason: string; fix: string } | null {
    const missing = this.#context.grants?.explain(name);
    return missing ? { reason: missing.reason, fix: missing.fix } : null;
  }

  /** Returns the Compose projects in which a name exists, such as `shop` for `db` in `db.shop`. */
  projectsOf(name: string): string[] {
    return [...(this.#projects().get(name) ?? [])].sort();
  }

  /** Returns the members that are unreachable, by host name. */
  readonly absentHosts = lazy((): ReadonlyMap<string, PeerName> => {
    const { authority, mesh } = this.#context;
    const absent = authority.members.list().filter(({ name }) => isHostAbsent(mesh, name));
    return new Map(absent.map(({ name }) => [authority.nicknameOf(name), name]));
  });

  /** Returns the host that last had a name or network, or null if it has never been seen. */
  findLastHost(endpoint: string): { name: string; isAbsent: boolean } | null {
    const { authority, mesh } = this.#context;
    const host =
      this.absentHosts().get(endpoint) ??
      this.ruleNames.history.lastHosts.get(endpoint) ??
      this.#idle().get(endpoint);
    if (host === undefined) return null;
    return { name: authority.nicknameOf(host), isAbsent: isHostAbsent(mesh, host) };
  }

  /** Returns whether a namespace of this name is attached on this host. */
  isLocalNamespace(name: string): boolean {
    return this.#context.workloads.registry.isAttached(name);
  }
}

/**
 * Returns the host of each stopped or unreachable workload, by name. This covers the workloads that
 * disappeared before a rule mentioned them.
 */
function listIdleNames({ names, containers }: WithDns<AccessContext>): Map<string, PeerName> {
  const hosts = new Map<string, PeerName>();
  for (const entry of names.table.droppedPeerEntries) {
    if (!isStaticEntry(entry))
      hosts.set(stripDnsDomain(entry.hostname, names.domain), entry.origin);
  }
  for (const { name, replica, origin, health, isDown } of containers.list()) {
    const mainName = replica ? `${replica.service}.${replica.project}` : name;
    if (isDown || health === 'stopped') hosts.set(mainName.toLowerCase(), origin);
  }
  return hosts;
}

function listKnownNames(context: CommandContext): Set<string> {
  const { mesh, enforcement } = context;
  const hosts = mesh.listPeers().map(({ nickname }) => toDnsLabel(nickname));
  const local = enforcement.isEnforcing ? [getHostIdentity(context), ...enforcement.ports] : [];
  const selected = local.flatMap((identity) => enforcement.names.enforced.targetsOf(identity));
  return new Set([...hosts.filter((name) => name !== null), ...selected]);
}

function listKnownNetworks({
  config,
  names,
  facts,
  host,
  hostDeps,
}: WithDns<AccessContext>): Cidr[] {
  const named = [...names.table.all()]
    .filter(isLiveNameEntry)
    .flatMap(({ data }) => parseIpOrNull(data) ?? [])
    .map(toHostCidr);
  const offered = [...facts.offeredLans.value.values()].flat().map(parseCidr);
  const networks = [config.ipam?.universe ?? [], host.exposedCidrs(), offered].flat();
  return [...networks.flatMap((network) => hostDeps.ipv6Mapping.withDerived([network])), ...named];
}

function indexProjects(entries: Iterable<DnsNameEntry>, domain: string) {
  const index = new Map<string, Set<string>>();
  for (const entry of entries) {
    if (!isLiveNameEntry(entry) || !isContainerId(entry.containerId)) continue;
    if (!entry.hostname.toLowerCase().endsWith(`.${domain}`)) continue;
    const [, name, project] = /^(.+)\.([^.]+)$/.exec(stripDnsDomain(entry.hostname, domain)) ?? [];
    if (name !== undefined && project !== undefined)
      index.set(name, (index.get(name) ?? new Set()).add(project));
  }
  return index;
}
