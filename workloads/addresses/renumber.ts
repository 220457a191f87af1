/**
 * Gives workloads of this host other addresses, since theirs belong to the hosts that it joins.
 * No data flows before that is done, see ipam/arrival-gate.ts.
 *
 *   this host itself         exposed with another address, then the old one is hidden
 *   on a Docker network      its engine disconnects and connects it
 *   pod                      loses its interface if somebody else has the address: it can't change
 *   attached                 attached with another address, names follow, the old one is detached
 *   on no interface of ours  stays as it is: somebody uses it in a way that we don't know, and both
 *                            hosts show it if it is in use twice
 */

import { ATTACHMENT_PREFIX } from '../../api/cni.js';
import type { ContainerEngines } from '../../core/containers.js';
import type { Env } from '../../core/env.js';
import { errorCode, errorText } from '../../core/errors.js';
import { formatCidr, type Ip, networkOf, parseCidr } from '../../core/ip.js';
import { formatIpv4 } from '../../core/ipv4.js';
import type { Ipv6Twins } from '../../core/ipv6-twins.js';
import type { Attachment } from '../../host/linux/link-state.js';
import type { ExposureRecord } from '../../host/routes/exposures.js';
import { EXPOSE_IDENT, type StrandedStatus } from '../../ipam/interfaces.js';
import type { AttachControl } from '../attach-control.js';
import type { WorkloadBook } from '../registry/workload-book.js';

/** Without an address by then, a workload loses its old one all the same. */
const LIMIT_MS = 30_000;
/** After one has waited in vain: no data flows before the last has had its turn. */
const NEXT_LIMIT_MS = 1_000;
/** How long the status tells of it. */
const SHOWN_MS = 10 * 60_000;
const MAX_SHOWN = 20;

export interface Renumbered {
  /** As people know it. */
  readonly workload: string;
  readonly before: string;
  /** null: it has none now. */
  readonly after: string | null;
  readonly atMs: number;
}

export interface RenumberDeps {
  readonly env: Env;
  readonly control: Pick<AttachControl, 'attach' | 'detach' | 'expose' | 'hide'>;
  readonly host: {
    attachments(): Promise<readonly Attachment[]>;
    exposures(): readonly ExposureRecord[];
  };
  readonly engines: Pick<ContainerEngines, 'names'>;
  readonly runner: {
    holderOf(address: Ip): string | null;
    free(ident: string, address: Ip): Promise<void>;
  };
  readonly docker: {
    /** @returns the new address; null: no engine gave it this one */
    renumber(address: Ip): Promise<string | null>;
  } | null;
  readonly book: Pick<WorkloadBook, 'wishOf'>;
  readonly names: {
    /** Names of the first address lead to the second one, too. */
    follow(before: string, after: string): void;
  } | null;
  readonly cni: { discard(ident: string): Promise<void> };
  readonly twins: Ipv6Twins;
}

export class Renumbering {
  readonly #deps: RenumberDeps;
  /** The latest. BOUNDED by MAX_SHOWN. */
  #done: Renumbered[] = [];
  #limitMs = LIMIT_MS;

  constructor(deps: RenumberDeps) {
    this.#deps = deps;
  }

  /** Of the last minutes. */
  get recent(): readonly Renumbered[] {
    return this.#done.filter(({ atMs }) => this.#deps.env.clock.nowMs() - atMs < SHOWN_MS);
  }

  /** Never rejects. @param taken those that somebody else has for certain */
  async replace(strays: readonly StrandedStatus[], taken: ReadonlySet<Ip>): Promise<void> {
    const { log } = this.#deps.env;
    this.#limitMs = LIMIT_MS;
    // First this host, through which workloads reach other networks.
    const order = (one: StrandedStatus): number => (one.ident === EXPOSE_IDENT ? 0 : 1);
    for (const stray of [...strays].sort((a, b) => order(a) - order(b))) {
      const address = formatIpv4(stray.cidr.address);
      try {
        await this.#replaceOne(stray, taken.has(address));
      } catch (error) {
        const fields = { address, holder: stray.ident, code: errorCode(error) };
        log.error('could not replace an address that another host also has', {
          ...fields,
          error: errorText(error),
        });
        await this.#release(stray);
      }
    }
  }

  async #replaceOne(stray: StrandedStatus, isTaken: boolean) {
    const { host, docker, twins } = this.#deps;
    const address = formatIpv4(stray.cidr.address);
    const { prefixLength } = stray.cidr;
    const isMeant = (text: string): boolean => {
      const ipv4 = twins.ipv4CidrOf(parseCidr(text));
      return ipv4?.address === address && ipv4.prefixLength === prefixLength;
    };
    const exposure = host.exposures().find((one) => isMeant(one.cidr));
    if (exposure !== undefined) {
      this.#note('this host', exposure.cidr, await this.#exposeAnew(stray, exposure));
      return;
    }
    const attachment = (await host.attachments()).find(({ cidrs }) => cidrs.some(isMeant));
    const held = twins.reduce((attachment?.cidrs ?? []).map(parseCidr)).map(formatCidr);
    const cidr = held.find(isMeant) ?? `${address}/${prefixLength}`;
    if (stray.ident.startsWith(ATTACHMENT_PREFIX)) {
      if (isTaken) await this.#discardPod(stray.ident, cidr);
      return;
    }
    const byEngine = (await docker?.renumber(address)) ?? null;
    const name = attachment === undefined ? stray.ident : await this.#nameOf(attachment);
    if (byEngine !== null) this.#note(name, cidr, byEngine);
    else if (attachment !== undefined)
      this.#note(name, cidr, await this.#attachAnew(stray, attachment, cidr));
  }

  async #exposeAnew(stray: StrandedStatus, { cidr, ...options }: ExposureRecord) {
    const { control, names } = this.#deps;
    await this.#release(stray);
    const after = await this.#obtain(cidr, async (signal) => {
      return await control.expose([networkWord(cidr)], { ...options, signal });
    });
    if (after !== null) names?.follow(cidr, after);
    await control.hide([cidr]);
    return after;
  }

  async #attachAnew(stray: StrandedStatus, { target }: Attachment, cidr: string) {
    const { control, book, names } = this.#deps;
    const wish = book.wishOf(stray.ident);
    const options = {
      multicastRoute: wish?.multicastRoute ?? false,
      names: wish?.nameless.includes(cidr) === true ? null : [],
    };
    await this.#release(stray);
    const after = await this.#obtain(cidr, async (signal) => {
      return await control.attach(target, [networkWord(cidr)], { ...options, signal });
    });
    if (after !== null) names?.follow(cidr, after);
    await control.detach(target, [cidr]);
    return after;
  }

  /** @returns null if there is none within the time. */
  async #obtain(
    before: string,
    ask: (signal: AbortSignal) => Promise<readonly string[]>,
  ): Promise<string | null> {
    const signal = AbortSignal.timeout(this.#limitMs);
    try {
      return (await ask(signal))[0] ?? null;
    } catch (error) {
      if (signal.aborted) this.#limitMs = NEXT_LIMIT_MS;
      const fields = { before, code: errorCode(error), error: errorText(error) };
      this.#deps.env.log.error(
        'found no free address for a workload whose own is in use elsewhere',
        fields,
      );
      return null;
    }
  }

  async #discardPod(ident: string, cidr: string): Promise<void> {
    await this.#deps.cni.discard(ident);
    this.#note(`pod ${ident.split(':')[2]?.slice(0, 12)}`, cidr, null);
  }

  /** Its holder may be gone by now. */
  async #release({ cidr }: StrandedStatus): Promise<void> {
    const address = formatIpv4(cidr.address);
    const { runner } = this.#deps;
    const holder = runner.holderOf(address);
    if (holder !== null) await runner.free(holder, address);
  }

  async #nameOf({ ident, target }: Attachment): Promise<string> {
    return (await this.#deps.engines.names()).get(ident) ?? target;
  }

  #note(workload: string, before: string, after: string | null): void {
    const { clock, log } = this.#deps.env;
    this.#done = [...this.#done, { workload, before, after, atMs: clock.nowMs() }].slice(
      -MAX_SHOWN,
    );
    const fields = { workload, before, after: after ?? 'none' };
    log.warn('changed the address of a workload; another host has the one it had', fields);
  }
}

/** Of the same network. */
const networkWord = (cidr: string): string => `net:${formatCidr(networkOf(parseCidr(cidr)))}`;

/** For the status. */
export const formatRenumbered = ({ workload, before, after }: Renumbered): string => {
  const addressIn = (cidr: string): string => cidr.replace(/\/.*/, '');
  return after === null
    ? `${workload}: ${addressIn(before)} -> none, as another host has it; start it anew`
    : `${workload}: ${addressIn(before)} -> ${addressIn(after)}`;
};
