/**
 * Registers the DNS names of workloads: the names passed to `weave attach`, and the names derived
 * from the container. The workload registry removes all of a workload's names when the workload
 * exits.
 * Source: spec/weave-net-2/weavedns.md 10.2, 10.3.
 */

import type { DnsEntryFilter, DnsNameRegistry } from '../../dns/name-registry.ts';
import { parseAddressRecord } from '../../dns/record-data.ts';
import { type ComposeReplica, parseComposeReplica } from '../../lib/core/compose-labels.ts';
import { type ContainerInfo, isContainerId } from '../../lib/core/containers.ts';
import { canonicalizeDomainName, isSingleLabel } from '../../lib/core/domain-name.ts';
import { errorText } from '../../lib/core/errors.ts';
import { stripPrefixLength } from '../../lib/core/ip.ts';
import type { Ipv4ToIpv6Mapping } from '../../lib/core/ipv6-mapping.ts';
import type { Logger } from '../../lib/core/log.ts';
import type { WorkloadRegistry } from '../registry/workload-registry.ts';
import {
  deriveContainerFqdn,
  deriveGlobalFqdns,
  qualifyInProject,
  usesQualifiedHostname,
} from './container-fqdn.ts';
import type { ContainerNamingRules } from './options.ts';

/** A container's names before it was renamed. */
export interface PreviousContainerNames {
  readonly container: string;
  /** The extra DNS names that were registered for the container under its old name. */
  readonly givenNames: readonly string[];
}

interface WorkloadName {
  readonly hostname: string;
  /** Whether reverse lookups prefer the workload's other names to this one. */
  readonly isAutomatic: boolean;
}

export interface WorkloadDnsNameRegistrarDeps {
  readonly names: DnsNameRegistry;
  /** Inspects a container, or returns null if no engine knows it. */
  readonly inspect: (container: string) => Promise<ContainerInfo | null>;
  readonly registry: Pick<WorkloadRegistry, 'getSpec'>;
  readonly ipv6Mapping: Ipv4ToIpv6Mapping;
  readonly log: Logger;
}

export class WorkloadDnsNameRegistrar {
  readonly #naming: ContainerNamingRules;
  readonly #deps: WorkloadDnsNameRegistrarDeps;

  constructor(naming: ContainerNamingRules, deps: WorkloadDnsNameRegistrarDeps) {
    this.#naming = naming;
    this.#deps = deps;
  }

  /**
   * Registers a workload's DNS names, and returns whether any record changed.
   * @param id The workload's ID in the registry.
   * @param cidrs The workload's IPv4 and IPv6 addresses. Addresses that were attached with DNS
   *   registration disabled are skipped.
   * @param given The names that the user requested. A container also gets a name derived from its
   *   container name or hostname.
   * @param former The container's names before it was renamed. Those that no longer apply are
   *   removed.
   * @param endpoint The replica that a Compose container on one of the Docker plugin's networks is.
   *   `given` then holds its container name and network aliases.
   */
  async handleAttached(
    id: string,
    cidrs: readonly string[],
    given: readonly string[],
    former: PreviousContainerNames | null = null,
    endpoint?: ComposeReplica,
  ): Promise<boolean> {
    const container = isContainerId(id) ? await this.#inspect(id) : null;
    const current = this.#listNames(container, given, endpoint);
    const previous =
      former === null || container === null
        ? []
        : this.#listNames({ ...container, name: former.container }, former.givenNames, endpoint);
    const { names, registry, ipv6Mapping } = this.#deps;
    const excluded = registry.getSpec(id)?.cidrsWithoutDns ?? [];
    // On a container's first start, the exclusion list still holds `net:` subnet requests instead
    // of allocated addresses. In that case, exclude all of the container's addresses from DNS.
    const isPending = excluded.some((cidr) => cidr.startsWith('net:'));
    const cidrsWithoutDns = isPending ? cidrs : ipv6Mapping.withDerivedStrings(excluded);
    const named = cidrs.filter((cidr) => !cidrsWithoutDns.includes(cidr));
    return names.detectChange(() => {
      // Some addresses were attached with DNS registration disabled. Remove any records that an
      // earlier attach created for those addresses.
      for (const { hostname } of this.#listNames(container, []))
        this.#remove({ hostname, containerId: id }, cidrsWithoutDns);
      for (const name of current) this.#register(name, id, named);
      const kept = new Set(current.map(({ hostname }) => canonicalizeDomainName(hostname)));
      for (const { hostname } of previous) {
        if (!kept.has(canonicalizeDomainName(hostname)))
          this.#remove({ hostname, containerId: id }, cidrs);
      }
    });
  }

  /** Removes a workload's records for the given addresses and their derived IPv6 addresses. */
  handleDetached(id: string, cidrs: readonly string[]): void {
    this.#remove({ containerId: id }, this.#deps.ipv6Mapping.withDerivedStrings(cidrs));
  }

  /** Returns the main DNS name derived from a container, or null if there is none. */
  async nameOf(target: string): Promise<string | null> {
    const names = this.#listNames(await this.#inspect(target), []);
    return (names.find(({ isAutomatic }) => !isAutomatic) ?? names[0])?.hostname ?? null;
  }

  #listNames(
    inspected: ContainerInfo | null,
    given: readonly string[],
    endpoint?: ComposeReplica,
  ): readonly WorkloadName[] {
    const { domain } = this.#deps.names;
    // Do not name a container that has exited. Its interface can remain on the bridge for a few
    // seconds after the exit.
    const container = inspected?.isRunning === true ? inspected : null;
    const replica = endpoint ?? parseComposeReplica(container?.labels ?? {});
    // The names that Compose passes to the engine are not choices of a name outside the project.
    const chosen = given
      .filter((name) => endpoint === undefined || !isSingleLabel(name))
      .map((name) => (isSingleLabel(name) ? `${name}${domain}` : name))
      .map((hostname) => ({ hostname, isAutomatic: false }));
    const global = [...this.#deriveGlobalNames(container, replica), ...chosen];
    if (replica === null) return global;
    const hasChosenName = global.some(
      ({ hostname, isAutomatic }) => !isAutomatic && this.#deps.names.isInLocalDomain(hostname),
    );
    const aliases = endpoint === undefined ? [] : given;
    const scoped = [replica.service, container?.name, container?.hostname, ...aliases];
    return global.concat(
      scoped.flatMap((name) => {
        const hostname = name ? qualifyInProject(name, replica.project, domain) : null;
        const isAutomatic = hasChosenName || name !== container?.name;
        return hostname === null ? [] : { hostname, isAutomatic };
      }),
    );
  }

  #deriveGlobalNames(
    container: ContainerInfo | null,
    replica: ComposeReplica | null,
  ): WorkloadName[] {
    if (container === null) return [];
    const { names, log } = this.#deps;
    const own = deriveContainerFqdn(container, this.#naming, names.domain);
    if (own === null && replica === null)
      log.info('cannot derive a DNS name for the container', { container: container.id });
    const hostnames =
      replica === null
        ? [own].filter((name) => name !== null)
        : deriveGlobalFqdns(container, replica, this.#naming, names.domain);
    const qualified = usesQualifiedHostname(container, this.#naming) ? own : null;
    return hostnames.map((hostname) => ({ hostname, isAutomatic: hostname !== qualified }));
  }

  #register(
    { hostname, isAutomatic }: WorkloadName,
    containerId: string,
    cidrs: readonly string[],
  ): void {
    const { names } = this.#deps;
    if (!names.isInLocalDomain(hostname)) return;
    for (const record of cidrs.map(stripPrefixLength).map(parseAddressRecord))
      names.register(hostname, containerId, record, isAutomatic);
  }

  #remove(filter: DnsEntryFilter, cidrs: readonly string[]): void {
    for (const cidr of cidrs) {
      this.#deps.names.remove({ ...filter, record: parseAddressRecord(stripPrefixLength(cidr)) });
    }
  }

  /**
   * Inspects a container. Errors are only logged, because an engine failure must not prevent an
   * attach.
   */
  async #inspect(target: string): Promise<ContainerInfo | null> {
    try {
      return await this.#deps.inspect(target);
    } catch (error) {
      this.#deps.log.warn('failed to get the workload name from the container engine', {
        target,
        error: errorText(error),
      });
      return null;
    }
  }
}
