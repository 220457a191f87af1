/**
 * Sends and receives discovery announcements by link-local UDP multicast. There is one sending
 * socket per local address, because receivers dial the source address of an announcement.
 */
import { createSocket, type Socket } from 'node:dgram';
import { errorCode, errorText, WeaveError } from '../../core/errors.js';
import { type Ip, isIpv6, parseIpOrNull } from '../../core/ip.js';
import type { Logger } from '../../core/log.js';
import type { LocalIpv6Address } from '../../core/stable-ipv6.js';
import { listInterfaceAddresses } from './own-addresses.js';

/**
 * An organisation-local IPv4 multicast group (RFC 2365). A TTL of 1 keeps datagrams on the link.
 */
const GROUP = '239.192.67.83';
/** A link-local IPv6 multicast group with a group ID specific to Weave Net (RFC 3307). */
const GROUP6 = 'ff12::8057:6e4c';
const LAN_PORT = 6785;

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
  #receiver: Socket | null = null;
  /**
   * IPv6 receiving sockets by interface, because link-local groups are scoped to one interface. The
   * size of the map is limited by the number of interfaces.
   */
  readonly #receivers6 = new Map<string, Socket>();
  /**
   * Sending sockets by local address. The size of the map is limited by the number of local
   * addresses.
   */
  readonly #senders = new Map<Ip, Socket>();

  constructor(deps: LanDiscoverySocketsDeps) {
    this.#deps = deps;
  }

  /**
   * Opens the sockets and joins the multicast groups.
   * @throws {WeaveError} With code `lan-listen-failed`.
   */
  async open(): Promise<void> {
    const receiver = this.#makeReceiver('udp4');
    await new Promise<void>((resolve, reject) => {
      receiver.once('error', (error) => {
        receiver.close();
        const text = `failed to listen on UDP port ${LAN_PORT} for LAN discovery: ${errorText(error)}`;
        reject(new WeaveError('lan-listen-failed', text));
      });
      receiver.bind(LAN_PORT, GROUP, resolve);
    });
    this.#receiver = receiver;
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
    for (const [ip, sender] of this.#senders) {
      sender.send(bytes, LAN_PORT, isIpv6(ip) ? GROUP6 : GROUP, (error) => {
        if (error !== null)
          this.#logFailure('failed to send multicast discovery announcement', error, ip);
      });
    }
  }

  close(): void {
    this.#receiver?.close();
    this.#receiver = null;
    for (const sockets of [this.#receivers6, this.#senders]) {
      for (const socket of sockets.values()) socket.close();
      sockets.clear();
    }
  }

  #makeReceiver(type: 'udp4' | 'udp6'): Socket {
    const receiver = createSocket({ type, reuseAddr: true });
    receiver.on('error', (error) => this.#logFailure('multicast discovery socket failed', error));
    receiver.on('message', (bytes: Buffer, { address }) => {
      const source = parseIpOrNull(address);
      if (source !== null) this.#deps.onDatagram(bytes, source);
    });
    return receiver;
  }

  /** Opens and closes sockets to match the host's current addresses. */
  #syncSockets(): void {
    const addresses = this.#localAddresses();
    const [ips, links6] = [new Set<Ip>(), new Set<string>()];
    for (const { ip, device } of addresses) {
      ips.add(ip);
      if (isIpv6(ip)) links6.add(device);
    }
    closeOthers(this.#senders, ips);
    closeOthers(this.#receivers6, links6);
    for (const address of addresses) if (!this.#senders.has(address.ip)) this.#add(address);
  }

  #add({ ip, device }: LocalIpv6Address): void {
    if (isIpv6(ip)) this.#listenOn(device);
    else this.#join(this.#receiver, GROUP, ip);
    const sender = createSocket(isIpv6(ip) ? 'udp6' : 'udp4');
    sender.on('error', (error) => {
      this.#logFailure('failed to send multicast discovery announcement', error, ip);
      // Close the failed socket, unless it has already been replaced. A new socket is created when
      // the next announcement is sent.
      if (this.#senders.get(ip) !== sender) return;
      this.#senders.delete(ip);
      sender.close();
    });
    sender.bind(0, ip, () => {
      try {
        sender.setMulticastInterface(isIpv6(ip) ? `::%${device}` : ip);
        sender.setMulticastTTL(1);
      } catch (error) {
        this.#logFailure('failed to configure multicast discovery socket', error, ip);
      }
    });
    sender.unref();
    this.#senders.set(ip, sender);
  }

  #listenOn(device: string): void {
    if (this.#receivers6.has(device)) return;
    const receiver = this.#makeReceiver('udp6');
    this.#receivers6.set(device, receiver);
    const group = `${GROUP6}%${device}`;
    receiver.bind(LAN_PORT, group, () => this.#join(receiver, GROUP6, `::%${device}`));
    receiver.unref();
  }

  #join(receiver: Socket | null, group: string, link: string): void {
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
    return listInterfaceAddresses().filter(({ device }) => !this.#deps.isExcluded(device));
  }

  #logFailure(what: string, error: unknown, address?: string): void {
    this.#deps.log.debug(what, { address, code: errorCode(error), error: errorText(error) });
  }
}

function closeOthers<Key>(sockets: Map<Key, Socket>, wanted: ReadonlySet<Key>): void {
  for (const [key, socket] of sockets) {
    if (wanted.has(key)) continue;
    socket.close();
    sockets.delete(key);
  }
}
