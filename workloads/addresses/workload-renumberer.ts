/**
 * Gives new addresses to local workloads when this host joins a network in which their addresses
 * belong to other peers. No overlay traffic is forwarded until this is complete. The procedure
 * depends on what uses the address:
 *
 *    this host           A new address is added to the bridge, and the old one is removed.
 *    Docker endpoint     The engine disconnects and reconnects the container.
 *    pod                 Its interface is deleted if another host is also using the address.
 *    attached workload   Its DNS names move to a new address, and the old address is removed.
 *    no known interface  The address is left alone, and both hosts report any conflict.
 */

import type { AttachedWorkload } from '../../host/linux/link-state.js';
import type { ExposedAddressRecord } from '../../host/routes/exposed-address-manager.js';
import {
  type AddressInPeerRangeStatus,
  EXPOSED_HOST_OWNER_ID,
} from '../../ipam/allocator-types.js';
import { CNI_ATTACHMENT_ID_PREFIX } from '../../lib/api/cni-endpoint.js';
import type { ContainerEngines } from '../../lib/core/container-types.js';
import type { Env } from '../../lib/core/env.js';
import { errorCode, errorText } from '../../lib/core/errors.js';
import { formatCidr, type Ip, networkOf, parseCidr, stripPrefixLength } from '../../lib/core/ip.js';
import type { Ipv4ToIpv6Mapping } from '../../lib/core/ipv6-mapping.js';
import { formatIpv4 } from '../../lib/core/numeric-ipv4.js';
import type { AttachOperations } from '../attach-operations.js';
import { RENUMBERED } from '../problems.js';
import type { WorkloadRegistry } from '../registry/workload-registry.js';

/**
 * How long to wait for a replacement address. If none is allocated in time, the conflicting address
 * is removed anyway.
 */
const LIMIT_MS = 30_000;
/**
 * The timeout for allocating further replacement addresses after one allocation has timed out. It
 * is short because overlay traffic is blocked until all workloads have been renumbered.
 */
const NEXT_LIMIT_MS = 1_000;
/** How long `weave status` reports that a workload was renumbered. */
const SHOWN_MS = 10 * 60_000;
const MAX_SHOWN = 20;

export interface RenumberedWorkload {
  /** The workload's display name. */
  readonly workload: string;
  readonly before: string;
  /** The new address, or null if the workload did not get one. */
  readonly after: string | null;
  readonly atMs: number;
}

export interface WorkloadRenumbererDeps {
  readonly env: Env;
  readonly attachOperations: Pick<AttachOperations, 'attach' | 'detach' | 'expose' | 'hide'>;
  readonly host: {
    attachments(): Promise<readonly AttachedWorkload[]>;
    exposures(): readonly ExposedAddressRecord[];
  };
  readonly engines: Pick<ContainerEngines, 'listNames'>;
  readonly ipam: {
    freeIfOwnedBy(ident: string, address: Ip): Promise<void>;
  };
  readonly docker: {
    /**
     * Disconnects and reconnects the container that has this address, so that it gets a new
     * address. Returns the new address, or null if the old address does not belong to a Docker
     * network.
     */
    renumber(address: Ip): Promise<string | null>;
  } | null;
  readonly registry: Pick<WorkloadRegistry, 'getSpec' | 'ports'>;
  readonly names: {
    /** Registers the address `after` under every DNS name that resolves to the address `before`. */
    copyNames(before: string, after: string): void;
  } | null;
  readonly cni: { discardAttachment(ident: string): Promise<void> };
  readonly ipv6Mapping: Ipv4ToIpv6Mapping;
}

export class WorkloadRenumberer {
  readonly #deps: WorkloadRenumbererDeps;
  /** The most recent renumberings. Holds at most MAX_SHOWN entries. */
  #history: RenumberedWorkload[] = [];
  #timeoutMs = LIMIT_MS;

  constructor(deps: WorkloadRenumbererDeps) {
    this.#deps = deps;
    deps.env.health.watch(() => {
      const list = this.recentlyRenumbered.map(formatRenumberedWorkload).join(', ');
      const text = `local workloads were renumbered because their addresses conflicted with other hosts: ${list}`;
      return list === '' ? null : RENUMBERED.create('addresses', text);
    });
  }

  /** The workloads that were renumbered in the last ten minutes. */
  get recentlyRenumbered(): readonly RenumberedWorkload[] {
    return this.#history.filter(({ atMs }) => this.#deps.env.clock.nowMs() - atMs < SHOWN_MS);
  }

  /**
   * Replaces each local address that is in another peer's range. Errors are logged rather than
   * thrown. An address that could not be replaced stays allocated, so its conflict is reported.
   * @param taken The addresses that are known to be in use on another host.
   */
  async replaceAddresses(
    stranded: readonly AddressInPeerRangeStatus[],
    taken: ReadonlySet<Ip>,
  ): Promise<void> {
    const { log } = this.#deps.env;
    this.#timeoutMs = LIMIT_MS;
    // Renumber the host first, because it is the workloads' gateway.
    const order = (conflict: AddressInPeerRangeStatus): number =>
      conflict.ident === EXPOSED_HOST_OWNER_ID ? 0 : 1;
    for (const conflict of [...stranded].sort((a, b) => order(a) - order(b))) {
      const address = formatIpv4(conflict.cidr.address);
      try {
        await this.#replaceAddress(conflict, taken.has(address));
      } catch (error) {
        const fields = { address, holder: conflict.ident, code: errorCode(error) };
        log.error('failed to replace an address that conflicts with another host', {
          ...fields,
          error: errorText(error),
        });
      }
    }
  }

  async #replaceAddress(conflict: AddressInPeerRangeStatus, isTaken: boolean) {
    const { host, docker, ipv6Mapping } = this.#deps;
    const address = formatIpv4(conflict.cidr.address);
    const { prefixLength } = conflict.cidr;
    const matches = (text: string): boolean => {
      const ipv4 = ipv6Mapping.toIpv4Cidr(parseCidr(text));
      return ipv4?.address === address && ipv4.prefixLength === prefixLength;
    };
    const exposure = host.exposures().find((exposed) => matches(exposed.cidr));
    if (exposure !== undefined) {
      this.#record('this host', exposure.cidr, await this.#renumberHost(conflict, exposure));
      return;
    }
    const users = (await host.attachments()).filter(({ cidrs }) => cidrs.some(matches));
    const attachment = users.find(({ ident }) => ident === conflict.ident) ?? users[0];
    const held = ipv6Mapping
      .withoutDerived((attachment?.cidrs ?? []).map(parseCidr))
      .map(formatCidr);
    const cidr = held.find(matches) ?? `${address}/${prefixLength}`;
    if (conflict.ident.startsWith(CNI_ATTACHMENT_ID_PREFIX)) {
      if (isTaken) await this.#discardPod(conflict.ident, cidr);
      return;
    }
    const byEngine = (await docker?.renumber(address)) ?? null;
    const name = attachment === undefined ? conflict.ident : await this.#nameOf(attachment);
    if (byEngine !== null) this.#record(name, cidr, byEngine);
    else if (attachment !== undefined)
      this.#record(name, cidr, await this.#renumberWorkload(conflict, attachment, cidr));
  }

  async #renumberHost(
    conflict: AddressInPeerRangeStatus,
    { cidr, ...options }: ExposedAddressRecord,
  ) {
    const { attachOperations, names } = this.#deps;
    await this.#release(conflict);
    const after = await this.#obtain(cidr, async (signal) => {
      return await attachOperations.expose([subnetArgument(cidr)], { ...options, signal });
    });
    if (after !== null) names?.copyNames(cidr, after);
    await attachOperations.hide([cidr]);
    return after;
  }

  async #renumberWorkload(
    conflict: AddressInPeerRangeStatus,
    attachment: AttachedWorkload,
    cidr: string,
  ) {
    const { attachOperations, engines, registry, names } = this.#deps;
    // The name by which a container was attached may since have passed to another container.
    const id = registry.ports().get(attachment.portName) ?? attachment.ident;
    const isContainer = id === conflict.ident && (await engines.listNames()).has(id);
    const target = isContainer ? id : attachment.target;
    const spec = registry.getSpec(conflict.ident);
    const options = {
      multicastRoute: spec?.multicastRoute ?? false,
      names: spec?.cidrsWithoutDns.includes(cidr) === true ? null : [],
    };
    await this.#release(conflict);
    const after = await this.#obtain(cidr, async (signal) => {
      return await attachOperations.attach(target, [subnetArgument(cidr)], { ...options, signal });
    });
    if (after !== null) names?.copyNames(cidr, after);
    await attachOperations.detach(target, [cidr]);
    return after;
  }

  /** Requests a new address, and returns null if the request fails or times out. */
  async #obtain(
    before: string,
    ask: (signal: AbortSignal) => Promise<{ readonly addresses: readonly string[] }>,
  ): Promise<string | null> {
    const signal = AbortSignal.timeout(this.#timeoutMs);
    try {
      return (await ask(signal)).addresses[0] ?? null;
    } catch (error) {
      if (signal.aborted) this.#timeoutMs = NEXT_LIMIT_MS;
      const fields = { before, code: errorCode(error), error: errorText(error) };
      this.#deps.env.log.error(
        'failed to allocate a replacement for a conflicting workload address',
        fields,
      );
      return null;
    }
  }

  async #discardPod(ident: string, cidr: string): Promise<void> {
    await this.#deps.cni.discardAttachment(ident);
    this.#record(`pod ${ident.split(':')[2]?.slice(0, 12)}`, cidr, null);
  }

  /** Releases an address if it is still allocated to the workload that had the conflict. */
  async #release({ ident, cidr }: AddressInPeerRangeStatus): Promise<void> {
    await this.#deps.ipam.freeIfOwnedBy(ident, formatIpv4(cidr.address));
  }

  async #nameOf({ ident, target }: AttachedWorkload): Promise<string> {
    return (await this.#deps.engines.listNames()).get(ident) ?? target;
  }

  #record(workload: string, before: string, after: string | null): void {
    const { clock, log } = this.#deps.env;
    this.#history = [...this.#history, { workload, before, after, atMs: clock.nowMs() }].slice(
      -MAX_SHOWN,
    );
    const fields = { workload, before, after: after ?? 'none' };
    log.warn('renumbered a workload whose address conflicted with another host', fields);
  }
}

/** Returns the `net:` argument that requests an address in the same subnet. */
const subnetArgument = (cidr: string): string => `net:${formatCidr(networkOf(parseCidr(cidr)))}`;

/** Formats a workload's old and new addresses for `weave status`. */
export const formatRenumberedWorkload = ({
  workload,
  before,
  after,
}: RenumberedWorkload): string => {
  return after === null
    ? `${workload}: ${stripPrefixLength(before)} -> none (another host uses this address, and no replacement was assigned); restart the workload`
    : `${workload}: ${stripPrefixLength(before)} -> ${stripPrefixLength(after)}`;
};
