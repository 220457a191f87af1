/**
 * Decides how to answer the DHCP requests of VMs. Requests are broadcast, so the server on every
 * host receives them. There is no lease table, because the IP address allocator records each VM's
 * addresses.
 *
 * If this host has already allocated an address to the VM, the server replies immediately.
 * Otherwise, if the VM runs on this host, the server waits 500 ms and then allocates an address.
 * The delay lets the previous host of a migrated VM reply first.
 *
 * Only the host that a VM runs on can verify who sent a message. A message from anywhere else may
 * be forged, so it can get a reply with the VM's existing address, but never changes any state.
 *
 * This is a sans-IO state machine (docs/development/state-machines.md), driven by dhcp-service.ts.
 * Source: RFC 2131 section 4.3.
 */
import type { Ip } from '../../lib/core/ip.ts';
import type { Mac } from '../../lib/core/mac.ts';
import { type DhcpMessage, DhcpMessageType } from './dhcp-message.ts';

/** The host state that the DHCP server can query at any time. */
export interface DhcpServerHostState {
  /** Returns this host's overlay address, or null if it has none. */
  readonly serverAddress: () => Ip | null;
  /** Returns the addresses allocated to the MAC address on this host. */
  readonly allocatedAddresses: (clientMac: Mac) => readonly Ip[];
  /**
   * Returns whether a VM on this host must give up its address. This is the case if the address is
   * in another host's IPAM range and that host has also allocated it.
   */
  readonly isAddressLost: (address: Ip) => boolean;
}

export type DhcpAction =
  /** Reply to the client. If `address` is null, the reply is a NAK. */
  | { readonly type: 'answer'; readonly message: DhcpMessage; readonly address: Ip | null }
  /**
   * Allocate an address for the client, and reply if that succeeds. `wanted` is the address that
   * the client requested, if any.
   */
  | { readonly type: 'obtain'; readonly message: DhcpMessage; readonly wanted: Ip | null }
  /** The client sent DHCPDECLINE, because another device is using the address. */
  | { readonly type: 'declined'; readonly clientMac: Mac; readonly address: Ip }
  /** The client sent DHCPRELEASE, because it has stopped using the address. */
  | { readonly type: 'released'; readonly clientMac: Mac; readonly address: Ip };

const REPLY_DELAY_MS = 500;
const MAX_WAITING = 1000;

export class DhcpServer {
  readonly #hostState: DhcpServerHostState;
  /**
   * The pending requests by client MAC address, oldest first. Holds at most MAX_WAITING entries.
   */
  readonly #pendingRequests = new Map<
    Mac,
    { readonly message: DhcpMessage; readonly atMs: number }
  >();
  readonly #actions: DhcpAction[] = [];

  constructor(view: DhcpServerHostState) {
    this.#hostState = view;
  }

  /**
   * Handles a DHCP message from a client.
   * @param isLocal Whether the message arrived on the local bridge port that its client MAC address
   *   belongs to.
   */
  handleMessage(message: DhcpMessage, isLocal: boolean, nowMs: number): void {
    const { type, clientMac, serverId, clientAddress } = message;
    const serverAddress = this.#hostState.serverAddress();
    if (serverAddress === null) return;
    const isForOtherServer = serverId !== null && serverId !== serverAddress;
    if (!isLocal) {
      const address = isForOtherServer ? undefined : this.#findLease(message);
      if (address !== undefined) this.#actions.push({ type: 'answer', message, address });
      return;
    }
    // Ignore the server identifier, because a migrated VM still names its previous host in it.
    if (type === DhcpMessageType.release) {
      if (
        clientAddress === null ||
        !this.#hostState.allocatedAddresses(clientMac).includes(clientAddress)
      )
        return;
      this.#actions.push({ type: 'released', clientMac, address: clientAddress });
    } else if (isForOtherServer) this.#pendingRequests.delete(clientMac);
    else this.#handleLocal(message, nowMs);
  }

  #handleLocal(message: DhcpMessage, nowMs: number): void {
    const { type, clientMac, serverId, clientAddress, requestedAddress } = message;
    const requested = requestedAddress ?? clientAddress;
    const held = this.#hostState.allocatedAddresses(clientMac);
    const lease = this.#findLease(message);
    if (lease !== undefined) this.#reply(message, lease);
    else if (type === DhcpMessageType.discover) this.#wait(message, nowMs);
    else if (type === DhcpMessageType.inform && clientAddress !== null)
      this.#reply(message, clientAddress);
    else if (type === DhcpMessageType.decline && requested !== null && held.includes(requested)) {
      this.#actions.push({ type: 'declined', clientMac, address: requested });
    } else if (type === DhcpMessageType.request && requested !== null) {
      if (held.length > 0 || serverId !== null) this.#reply(message, null);
      else this.#wait(message, nowMs);
    }
  }

  /** Returns the already allocated address that satisfies a DHCPDISCOVER or DHCPREQUEST, if any. */
  #findLease({ type, clientMac, requestedAddress, clientAddress }: DhcpMessage): Ip | undefined {
    const usable = this.#hostState
      .allocatedAddresses(clientMac)
      .filter((address) => !this.#hostState.isAddressLost(address));
    const requested = usable.find((address) => address === (requestedAddress ?? clientAddress));
    if (type === DhcpMessageType.discover) return requested ?? usable[0];
    return type === DhcpMessageType.request ? requested : undefined;
  }

  handleTimeout(nowMs: number): void {
    for (const [clientMac, { message, atMs }] of this.#pendingRequests) {
      if (nowMs < atMs) return;
      this.#pendingRequests.delete(clientMac);
      const { requestedAddress, clientAddress } = message;
      // An earlier copy of a retransmitted message may have obtained an address in the meantime.
      const wanted = this.#findLease(message) ?? requestedAddress ?? clientAddress;
      this.#actions.push({ type: 'obtain', message, wanted });
    }
  }

  nextTimeoutMs(): number {
    const [first] = this.#pendingRequests.values();
    return first?.atMs ?? Infinity;
  }

  pollAction(): DhcpAction | null {
    return this.#actions.shift() ?? null;
  }

  #reply(message: DhcpMessage, address: Ip | null): void {
    this.#pendingRequests.delete(message.clientMac);
    this.#actions.push({ type: 'answer', message, address });
  }

  #wait(message: DhcpMessage, nowMs: number): void {
    const atMs = this.#pendingRequests.get(message.clientMac)?.atMs ?? nowMs + REPLY_DELAY_MS;
    if (this.#pendingRequests.size < MAX_WAITING)
      this.#pendingRequests.set(message.clientMac, { message, atMs });
  }
}
