/**
 * Sends and receives discovery announcements by link-local UDP multicast. There is one sending
 * socket per local address, because receivers dial the source address of an announcement.
 */
import { DgramAsPromised } from 'dgram-as-promised';
import { errorCode, errorFields, errorText, WeaveError } from '../../lib/core/errors.ts';
import { type Ip, isIpv6, parseIpOrNull } from '../../lib/core/ip.ts';
import type { Logger } from '../../lib/core/log.ts';
import type { LocalIpv6Address } from '../../lib/core/stable-ipv6-addresses.ts';
import { listInterfaceAddresses } from './advertised-addresses.ts';

/**
 * An organisation-local IPv4 multicast group (RFC 2365). A TTL of 1 keeps datagrams on the link.
 */
const GROUP = '239.192.67.83';
/** A link-local IPv6 multicast group with a group ID specific to Weave Net (RFC 3307). */
const GROUP6 = 'ff12::8057:6e4c';
const LAN_PORT = 6785;

type Socket = ReturnType<typeof DgramAsPromised.createSocket>;

interface SendingSocket {
  readonly socket: Socket;
  /** Resolves when the socket is bound and configured, or to false if that has failed. */
  readonly isReady: Promise<boolean>;
}

export interface LanDiscoverySocketsDeps {
  readonly onDatagram: (bytes: Uint8Array, source: Ip) => void;
  /**
   * Returns whether a network interface is part of the overlay. Such interfaces are not used for
   * discovery.
   */
  readonly isExcluded: (interfaceName: string) => boolean;
  readonly log: Logger;
}

export class LanDiscoverySockets {
  readonly #deps: LanDiscoverySocketsDeps;
  /** The IPv4 receiving socket, shared by all interfaces. */
  #ipv4Receiver: Socket | null = null;
  /**
   * IPv6 receiving sockets by interface, because link-local groups are scoped to one interface. The
   * size of the map is limited by the number of interfaces.
   */
  readonly #ipv6Receivers = new Map<string, Socket>();
  /**
   * Sending sockets by local address. The size of the map is limited by the number of local
   * addresses.
   */
  readonly #senders = new Map<Ip, SendingSocket>();

  constructor(deps: LanDiscoverySocketsDeps) {
    this.#deps = deps;
  }

  /**
   * Opens the sockets and joins the multicast groups.
   * @throws {WeaveError} With code `lan-listen-failed`.
   */
  async open(): Promise<void> {
    const receiver = this.#makeReceiver('udp4');
    try {
      await receiver.bind(LAN_PORT, GROUP);
    } catch (error) {
      await receiver.close();
      const text = `failed to listen on UDP port ${LAN_PORT} for LAN discovery: ${errorText(error)}`;
      throw new WeaveError('lan-listen-failed', text);
    }
    this.#ipv4Receiver = receiver;
    this.#syncSockets();
  }

  /** Sends an announcement from every local address. */
  send(bytes: Uint8Array): void {
    try {
      this.#syncSockets();
    } catch (error) {
      // If this fails (for example, with EMFILE), keep using the existing sockets.
      this.#logFailure('failed to list local addresses', error);
    }
    for (const [ip, sender] of this.#senders) void this.#sendFrom(ip, sender, bytes);
  }

  close(): void {
    void this.#ipv4Receiver?.close();
    this.#ipv4Receiver = null;
    this.#closeStaleSockets(new Set(), new Set());
  }

  async #sendFrom(ip: Ip, { socket, isReady }: SendingSocket, bytes: Uint8Array): Promise<void> {
    try {
      if (await isReady) await socket.send(bytes, LAN_PORT, isIpv6(ip) ? GROUP6 : GROUP);
    } catch (error) {
      this.#logFailure('failed to send multicast discovery announcement', error, ip);
    }
  }

  #makeReceiver(type: 'udp4' | 'udp6'): Socket {
    const receiver = DgramAsPromised.createSocket({ type, reuseAddr: true });
    void this.#receive(receiver);
    return receiver;
  }

  /**
   * Delivers datagrams until the socket is closed. The loop must not await anything else, because
   * the library drops the datagrams that arrive between two calls of `recv`.
   */
  async #receive(receiver: Socket): Promise<void> {
    for (;;) {
      const datagram = await receiver.recv().catch((error: unknown) => {
        this.#logFailure('multicast discovery socket failed', error);
        return null;
      });
      if (datagram === undefined) return;
      if (datagram === null) continue;
      const source = parseIpOrNull(datagram.rinfo.address);
      if (source !== null) this.#deps.onDatagram(datagram.msg, source);
    }
  }

  /** Opens and closes sockets to match the host's current addresses. */
  #syncSockets(): void {
    const addresses = this.#localAddresses();
    const ips = new Set<Ip>();
    const links6 = new Set<string>();
    for (const { ip, interfaceName: device } of addresses) {
      ips.add(ip);
      if (isIpv6(ip)) links6.add(device);
    }
    this.#closeStaleSockets(ips, links6);
    for (const address of addresses) if (!this.#senders.has(address.ip)) this.#addSender(address);
  }

  /** Closes the senders whose address is not in `ips`, and the IPv6 receivers not in `links6`. */
  #closeStaleSockets(ips: ReadonlySet<Ip>, links6: ReadonlySet<string>): void {
    for (const [ip, { socket }] of this.#senders) {
      if (!ips.has(ip) && this.#senders.delete(ip)) void socket.close();
    }
    for (const [device, socket] of this.#ipv6Receivers) {
      if (!links6.has(device) && this.#ipv6Receivers.delete(device)) void socket.close();
    }
  }

  #addSender(address: LocalIpv6Address): void {
    const { ip, interfaceName: device } = address;
    if (isIpv6(ip)) this.#listenOn(device);
    else this.#joinGroup(this.#ipv4Receiver, GROUP, ip);
    const socket = DgramAsPromised.createSocket(isIpv6(ip) ? 'udp6' : 'udp4').unref();
    this.#senders.set(ip, { socket, isReady: this.#bindSender(socket, address) });
  }

  async #bindSender(
    socket: Socket,
    { ip, interfaceName: device }: LocalIpv6Address,
  ): Promise<boolean> {
    try {
      await socket.bind(0, ip);
      socket.setMulticastInterface(isIpv6(ip) ? `::%${device}` : ip).setMulticastTTL(1);
      return true;
    } catch (error) {
      this.#logFailure('failed to configure multicast discovery socket', error, ip);
      // Close the failed socket, unless it has already been replaced. A new socket is created when
      // the next announcement is sent.
      if (this.#senders.get(ip)?.socket === socket) {
        this.#senders.delete(ip);
        await socket.close();
      }
      return false;
    }
  }

  #listenOn(device: string): void {
    if (this.#ipv6Receivers.has(device)) return;
    const receiver = this.#makeReceiver('udp6').unref();
    this.#ipv6Receivers.set(device, receiver);
    receiver.bind(LAN_PORT, `${GROUP6}%${device}`).then(
      () => this.#joinGroup(receiver, GROUP6, `::%${device}`),
      // The receive loop logs the error.
      () => {},
    );
  }

  #joinGroup(receiver: Socket | null, group: string, link: string): void {
    try {
      receiver?.addMembership(group, link);
    } catch (error) {
      // EADDRINUSE means that the interface has already joined the group through another address.
      if (errorCode(error) !== 'EADDRINUSE')
        this.#logFailure('failed to join multicast discovery group', error, link);
    }
  }

  /**
   * Returns the usable local addresses. IPv6 addresses come first, because peers dial the source of
   * the first announcement that they receive.
   */
  #localAddresses(): LocalIpv6Address[] {
    return listInterfaceAddresses().filter(
      ({ interfaceName: device }) => !this.#deps.isExcluded(device),
    );
  }

  #logFailure(what: string, error: unknown, address?: string): void {
    this.#deps.log.debug(what, { address, ...errorFields(error) });
  }
}
