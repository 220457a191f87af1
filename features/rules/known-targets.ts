/**
 * Lists the names and networks that exist in the overlay, which a rule's target can match, and
 * finds out where the others were last seen.
 */

import { type DnsNameEntry, isLiveNameEntry } from '../../dns/name-entry.js';
import { HOST_DNS_PSEUDO_CONTAINER_ID } from '../../lib/core/container-types.js';
import { toDnsLabel } from '../../lib/core/domain-name.js';
import { type Cidr, getAddressBitLength, parseCidr, parseIpOrNull } from '../../lib/core/ip.js';
import type { PeerName } from '../../lib/core/peer-name.js';
import type { PolicyAuthority } from '../../mesh/members/enforced-policies.js';
import type { Mesh } from '../../mesh/mesh.js';
import { adviseProjectRules, indexProjects, type ProjectsByName } from './project-rule-advice.js';
import { stripDnsDomain } from './rule.js';
import type { RuleEnforcement } from './rule-enforcement.js';
import {
  type EnforcerDeps,
  getLocalHostIdentityForRules,
  type LocalIdentitySources,
} from './rule-enforcer.js';
import { isHostAbsent, isStaticEntry } from './target-record-trust.js';
import type { KnownTargets } from './unmatched-rules.js';

export interface KnownTargetsDeps extends EnforcerDeps {
  readonly mesh: Mesh;
  readonly authority: PolicyAuthority;
  readonly enforcement: RuleEnforcement;
  /** Returns the LANs that each gateway offers, in CIDR notation. */
  readonly listOffers: () => ReadonlyMap<PeerName, readonly string[]>;
  /** The IPAM range, or null if IPAM is disabled. */
  readonly allocationRange: Cidr | null;
}

/** Each list is computed on first use and then kept, so create a new object for each request. */
export function createKnownTargets(
  deps: KnownTargetsDeps,
  identities: LocalIdentitySources,
): KnownTargets {
  let names: ReadonlySet<string> | undefined;
  let networks: readonly Cidr[] | undefined;
  let projects: ProjectsByName | undefined;
  let idle: ReadonlyMap<string, PeerName> | undefined;
  let absent: ReadonlyMap<string, PeerName> | undefined;
  const absentHosts = () => (absent ??= listAbsentMembers(deps));
  return {
    absentHosts: () => [...absentHosts().keys()].sort(),
    isLocalNamespace: (name) => identities.workloads.isAttached(name),
    findLastHost: (endpoint) => {
      idle ??= listIdleNames(identities);
      const host =
        absentHosts().get(endpoint) ??
        deps.enforcement.names.lastHostOf(endpoint) ??
        idle.get(endpoint);
      if (host === undefined) return null;
      return { name: deps.authority.nicknameOf(host), isAbsent: isHostAbsent(deps.mesh, host) };
    },
    names: () => (names ??= listKnownNames(deps, identities)),
    networks: () => (networks ??= listKnownNetworks(deps, identities)),
    adviseProjectRules: (rule, missing, existing) => {
      const { table, domain } = identities.names;
      projects ??= indexProjects(table.all(), domain);
      return adviseProjectRules(rule, missing, projects, existing, domain);
    },
  };
}

/** Returns the members that are absent, by host name. */
const listAbsentMembers = ({ authority, mesh }: KnownTargetsDeps): Map<string, PeerName> =>
  new Map(
    authority.members
      .list()
      .flatMap(({ name }) =>
        isHostAbsent(mesh, name) ? [[authority.nicknameOf(name), name]] : [],
      ),
  );

/**
 * Returns the host of each stopped or unreachable workload, by name. This covers the workloads that
 * disappeared before a rule mentioned them.
 */
function listIdleNames({ names, containers }: LocalIdentitySources): Map<string, PeerName> {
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

function listKnownNames(deps: KnownTargetsDeps, identities: LocalIdentitySources): Set<string> {
  const { mesh, enforcement } = deps;
  const hosts = mesh.listPeers().map(({ nickname }) => toDnsLabel(nickname));
  const local = enforcement.enforcer?.describePorts();
  const self = getLocalHostIdentityForRules(deps, identities);
  const selected = [self, ...(local?.ports ?? [])].flatMap(
    (identity) => local?.evaluator.targetsOf(identity) ?? [],
  );
  return new Set([...hosts.filter((name) => name !== null), ...selected]);
}

function listKnownNetworks(deps: KnownTargetsDeps, identities: LocalIdentitySources): Cidr[] {
  const { allocationRange, listOffers, host, hostDeps } = deps;
  const named = [...identities.names.table.all()]
    .filter(isLiveNameEntry)
    .flatMap(({ data }) => parseIpOrNull(data) ?? [])
    .map((address) => ({ address, prefixLength: getAddressBitLength(address) }));
  const subnets = [
    ...host.exposures().map(({ cidr }) => cidr),
    ...[...listOffers().values()].flat(),
  ];
  const networks = [allocationRange ?? [], subnets.map(parseCidr)].flat();
  return [...networks.flatMap((network) => hostDeps.ipv6Mapping.withDerived([network])), ...named];
}

/** Returns the DNS entries that hold the IPv4 addresses of hosts. */
export const listHostEntries = ({ names }: LocalIdentitySources): DnsNameEntry[] =>
  [...names.table.all()].filter(
    (entry) =>
      entry.containerId === HOST_DNS_PSEUDO_CONTAINER_ID &&
      entry.type === 'A' &&
      isLiveNameEntry(entry),
  );
