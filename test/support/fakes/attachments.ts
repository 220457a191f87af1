/**
 * In-memory fake of workload attachments and exposed addresses, for testing the routes in
 * workloads/.
 */
import type {
  ExposedAddressInfo,
  WorkloadAttachmentInfo,
} from '../../../lib/api/workload-endpoints.ts';
import { formatCidr } from '../../../lib/core/ip.ts';
import {
  type AttachOptions,
  parseAddressArguments,
} from '../../../workloads/addresses/address-assigner.ts';

/**
 * Parses address arguments as the router does, using `chosen` wherever the router would allocate.
 */
function addressesOf(words: readonly string[], chosen: string): readonly string[] {
  return parseAddressArguments(words).map((argument) =>
    argument.kind === 'exact' ? formatCidr(argument.cidr) : chosen,
  );
}

const CONTAINER_ID = /^[0-9a-f]{64}$/;

export class FakeAttachments {
  readonly exposed = new Map<string, ExposedAddressInfo>();
  attached: WorkloadAttachmentInfo[] = [];
  /** `attach` waits for this promise before it returns. */
  hold: Promise<void> = Promise.resolve();
  /** The error that the next attach, detach or expose throws. */
  failure: Error | null = null;
  /** The targets that were given a gateway. */
  readonly gateways: string[] = [];
  gatewayFault: string | null = null;
  readonly #calls: string[];

  /** @param calls Receives a line with the options of each attach. */
  constructor(calls: string[] = []) {
    this.#calls = calls;
  }

  async attach(target: string, addresses: readonly string[], options: AttachOptions) {
    this.#fail();
    const cidrs = addressesOf(addresses, '10.32.0.1/12');
    const { multicastRoute, names = [] } = options;
    const named = names?.length === 0 ? '' : ` names=${names?.join() ?? 'none'}`;
    this.#calls.push(`attach ${target} ${addresses} multicast=${multicastRoute}${named}`);
    const container = CONTAINER_ID.test(target) ? { id: target, name: 'shop' } : null;
    this.attached.push({ target, container, mac: '1e:d2:e0:e3:0c:b6', cidrs });
    await this.hold;
    return { changed: true, addresses: cidrs };
  }

  async configureGateway(target: string) {
    this.gateways.push(target);
    return { changed: true, ...(this.gatewayFault !== null && { error: this.gatewayFault }) };
  }

  async detach(target: string, addresses: readonly string[]) {
    this.#fail();
    addressesOf(addresses, '');
    this.attached = this.attached.filter((attachment) => attachment.target !== target);
    return { changed: true, addresses: addresses.length === 0 ? ['10.32.0.1/12'] : addresses };
  }

  async list() {
    return this.attached;
  }

  async expose(
    addresses: readonly string[],
    { masquerade, open = false }: { readonly masquerade: boolean; readonly open?: boolean },
  ) {
    this.#fail();
    const cidrs = addressesOf(addresses, '10.32.0.2/12');
    for (const cidr of cidrs) this.exposed.set(cidr, { cidr, masquerade, open });
    return { changed: true, addresses: cidrs };
  }

  async hide(addresses: readonly string[]) {
    addressesOf(addresses, '');
    const cidrs = addresses.length === 0 ? [...this.exposed.keys()] : addresses;
    for (const cidr of cidrs) this.exposed.delete(cidr);
    return { changed: true, addresses: cidrs };
  }

  async exposures() {
    return [...this.exposed.values()];
  }

  #fail(): void {
    const failure = this.failure;
    this.failure = null;
    if (failure !== null) throw failure;
  }
}
