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
import type { AttachedWorkload } from '../host/linux/link-state.ts';
import type { ExposedAddressRecord } from '../host/routes/exposed-address-manager.ts';
import { type AddressInPeerRangeStatus, EXPOSED_HOST_OWNER_ID } from '../ipam/allocator-types.ts';
import { CNI_ATTACHMENT_ID_PREFIX } from '../lib/api/cni-endpoint.ts';
import { errorCode, errorFields, errorText } from '../lib/core/errors.ts';
import { formatCidr, type Ip, parseCidr, stripPrefixLength } from '../lib/core/ip.ts';
import { formatIpv4 } from '../lib/core/numeric-ipv4.ts';
import type { Renumberer } from './addresses/address-service.ts';
import type { FeatureContext } from './context.ts';
import { RENUMBERED } from './problems.ts';
import { subnetArgument } from './registry/workload-registry.ts';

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

interface RenumberingContext extends FeatureContext {
  readonly cni: { discardAttachment(ident: string): Promise<void> };
}

/** Starts renumbering. Call this after the Docker and CNI services have started. */
export function startRenumbering(context: RenumberingContext): void {
  void context.ipam?.startRenumbering(new WorkloadRenumberer(context));
}

export class WorkloadRenumberer implements Renumberer {
  readonly #context: RenumberingContext;
  /** The most recent renumberings. Holds at most MAX_SHOWN entries. */
  #history: { readonly text: string; readonly atMs: number }[] = [];
  #timeoutMs = LIMIT_MS;

  constructor(context: RenumberingContext) {
    this.#context = context;
    context.env.health.watch(() => {
      const list = this.recentlyRenumbered.join(', ');
      const text = `local workloads were renumbered because their addresses conflicted with other hosts: ${list}`;
      return list === '' ? null : RENUMBERED.create('addresses', text);
    });
  }

  /** The renumberings of the last ten minutes, in the form `NAME: OLD -> NEW`. */
  get recentlyRenumbered(): readonly string[] {
    return this.#history
      .filter(({ atMs }) => this.#context.env.clock.nowMs() - atMs < SHOWN_MS)
      .map(({ text }) => text);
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
    const { log } = this.#context.env;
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
    const { host } = this.#context;
    const { ipv6Mapping } = this.#context.hostDeps;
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
    const byEngine = await this.#context.workloads.renumberInEngine(address);
    const name = attachment === undefined ? conflict.ident : await this.#nameOf(attachment);
    if (byEngine !== null) this.#record(name, cidr, byEngine);
    else if (attachment !== undefined)
      this.#record(name, cidr, await this.#renumberWorkload(conflict, attachment, cidr));
  }

  async #renumberHost(
    conflict: AddressInPeerRangeStatus,
    { cidr, ...options }: ExposedAddressRecord,
  ) {
    const { attachments } = this.#context;
    const after = await this.#obtain(conflict, cidr, (signal) =>
      attachments.expose([subnetArgument(cidr)], { ...options, signal }),
    );
    await attachments.hide([cidr]);
    return after;
  }

  async #renumberWorkload(
    conflict: AddressInPeerRangeStatus,
    attachment: AttachedWorkload,
    cidr: string,
  ) {
    const { attachments, hostDeps, workloads } = this.#context;
    // The name by which a container was attached may since have passed to another container.
    const id = workloads.registry.ports().get(attachment.portName) ?? attachment.ident;
    const isContainer = id === conflict.ident && (await hostDeps.engines.listNames()).has(id);
    const target = isContainer ? id : attachment.target;
    const spec = workloads.registry.getSpec(conflict.ident);
    const options = {
      multicastRoute: spec?.multicastRoute ?? false,
      names: spec?.cidrsWithoutDns.includes(cidr) === true ? null : [],
    };
    const after = await this.#obtain(conflict, cidr, (signal) =>
      attachments.attach(target, [subnetArgument(cidr)], { ...options, signal }),
    );
    await attachments.detach(target, [cidr]);
    return after;
  }

  /**
   * Releases a conflicting address, requests a new one and gives it the same DNS names. Returns
   * null if the request fails or times out.
   */
  async #obtain(
    { ident, cidr }: AddressInPeerRangeStatus,
    before: string,
    ask: (signal: AbortSignal) => Promise<{ readonly addresses: readonly string[] }>,
  ): Promise<string | null> {
    const { env, ipam, names } = this.#context;
    await ipam?.client.freeIfOwnedBy(ident, formatIpv4(cidr.address));
    const signal = AbortSignal.timeout(this.#timeoutMs);
    const reply = await ask(signal).catch((error: unknown) => {
      if (signal.aborted) this.#timeoutMs = NEXT_LIMIT_MS;
      const fields = { before, ...errorFields(error) };
      env.log.error('failed to allocate a replacement for a conflicting workload address', fields);
    });
    const after = reply?.addresses[0] ?? null;
    if (after !== null) names?.copyNames(before, after);
    return after;
  }

  async #discardPod(ident: string, cidr: string): Promise<void> {
    await this.#context.cni.discardAttachment(ident);
    this.#record(`pod ${ident.split(':')[2]?.slice(0, 12)}`, cidr, null);
  }

  async #nameOf({ ident, target }: AttachedWorkload): Promise<string> {
    return (await this.#context.hostDeps.engines.listNames()).get(ident) ?? target;
  }

  #record(workload: string, before: string, after: string | null): void {
    const { clock, log } = this.#context.env;
    const outcome =
      after === null
        ? 'none (another host uses this address, and no replacement was assigned); restart the workload'
        : stripPrefixLength(after);
    const text = `${workload}: ${stripPrefixLength(before)} -> ${outcome}`;
    this.#history = [...this.#history, { text, atMs: clock.nowMs() }].slice(-MAX_SHOWN);
    const fields = { workload, before, after: after ?? 'none' };
    log.warn('renumbered a workload whose address conflicted with another host', fields);
  }
}
