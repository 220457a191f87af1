/** Fake IP allocator for API tests. It allocates sequential addresses and records each call. */

import type { PeerRemovalOptions } from '../../../ipam/allocator-types.ts';
import type {
  AddressAllocationRequest,
  AddressClaim,
  AllocatedAddresses,
  GrantedAddress,
  IpamRequestOptions,
} from '../../../ipam/io/ipam-client.ts';
import { cidrToHostRange, rangeContains } from '../../../ipam/space/address-range.ts';
import { RequestError } from '../../../lib/core/errors.ts';
import { type Cidr, formatCidr, type Ip, parseCidr } from '../../../lib/core/ip.ts';
import { formatIpv4, type Ipv4, toIpv4, toIpv4Cidr } from '../../../lib/core/numeric-ipv4.ts';
import type { Problem } from '../../../lib/core/problem.ts';

export class FakeIpam {
  readonly defaultSubnet = parseCidr('10.32.0.0/12');
  readonly keepsSources = false;
  readonly client = this;
  owned = new Map<string, Cidr[]>();
  problems: Problem[] = [];
  calls: string[] = [];
  /** Whether requests block until the client cancels them. */
  waits = false;
  /** Thrown by the next allocate, claim or takeOver. */
  failure: Error | null = null;

  async expectRunning(): Promise<void> {}

  async allocate(
    request: AddressAllocationRequest,
    options: IpamRequestOptions = {},
  ): Promise<GrantedAddress> {
    const { ident, subnet, watched } = request;
    await this.#admit(`allocate ${ident} check-alive=${watched}`, options);
    const network = subnet ?? this.defaultSubnet;
    const count = [...this.owned.values()].flat().length;
    const address = formatIpv4((toIpv4(network.address) + count + 1) as Ipv4);
    const cidr = { address, prefixLength: network.prefixLength };
    this.#file(ident, cidr);
    return { cidr, fresh: true };
  }

  async claim(request: AddressClaim, options: IpamRequestOptions = {}): Promise<boolean> {
    const { ident, cidr, optimistic } = request;
    await this.#admit(`claim ${ident} ${formatCidr(cidr)} optimistic=${optimistic}`, options);
    this.#file(ident, cidr);
    return true;
  }

  lookup(ident: string, subnet: Cidr | null): readonly Cidr[] {
    const range = cidrToHostRange(toIpv4Cidr(subnet ?? this.defaultSubnet));
    return (this.owned.get(ident) ?? []).filter(({ address }) =>
      rangeContains(range, toIpv4(address)),
    );
  }

  list(): readonly AllocatedAddresses[] {
    return [...this.owned].map(([ident, cidrs]) => ({ ident, watched: false, cidrs }));
  }

  async free(ident: string, address: Ip): Promise<void> {
    const held = this.owned.get(ident) ?? [];
    const rest = held.filter((cidr) => cidr.address !== address);
    if (rest.length === held.length) {
      const text = `Free: address ${address} not found for ${ident}`;
      throw new RequestError('ipam-not-found', text);
    }
    this.owned.set(ident, rest);
  }

  async freeAll(ident: string): Promise<void> {
    if (this.owned.delete(ident)) return;
    throw new RequestError('ipam-not-found', `Delete: no addresses for ${ident}`);
  }

  async prime(): Promise<boolean> {
    this.calls.push('prime');
    return false;
  }

  async takeOver(peer: string, { force, isDeleted }: PeerRemovalOptions): Promise<number> {
    this.calls.push(`takeOver ${peer} force=${force}${isDeleted === true ? ' deleted' : ''}`);
    this.#fail();
    return peer === 'host9' ? 262144 : 0;
  }

  async leave(): Promise<void> {
    this.calls.push('leave');
  }

  listProblems(): readonly Problem[] {
    this.calls.push('check');
    return this.problems;
  }

  async #admit(call: string, { signal }: IpamRequestOptions): Promise<void> {
    this.calls.push(call);
    this.#fail();
    if (!this.waits) return;
    await new Promise<void>((resolve) => signal?.addEventListener('abort', () => resolve()));
    throw new RequestError('ipam-cancelled', 'cancelled');
  }

  #file(ident: string, cidr: Cidr): void {
    this.owned.set(ident, [...(this.owned.get(ident) ?? []), cidr]);
  }

  #fail(): void {
    const failure = this.failure;
    this.failure = null;
    if (failure !== null) throw failure;
  }
}
