/** Sends the probes of the delivery check into the bridge, and captures those that arrive. */

import { ETHERTYPE_ARP, ETHERTYPE_IPV4 } from '../../fastdp/packet/frame.ts';
import { ETH_P_ALL, PacketSocket } from '../../lib/sys/ethernet/packet-socket.ts';
import { buildProbeFilter, type CapturedProbe, parseProbe } from './probe-frames.ts';

/**
 * Runs a socket operation. It fails if the interface is down or missing, or if its queue drops the
 * frame. The probe is then lost, as a workload's frame would be, and the check reports that.
 */
function orLost<T>(operation: () => T[]): T[] {
  try {
    return operation();
  } catch {
    return [];
  }
}

export class ProbeSockets {
  /** The sockets on the bridge. They stay open, because closing one blocks for about 15 ms. */
  readonly #onBridge: readonly [PacketSocket, PacketSocket];
  readonly #portNames: readonly string[];
  /** The sockets on the overlay's ports. They see every frame, and so are open only briefly. */
  #onPorts: PacketSocket[] | null = null;
  #ids = '';

  /** @throws {SysError} If the sockets cannot be opened. */
  constructor(bridge: string, portNames: readonly string[]) {
    const open = (protocol: number) => new PacketSocket(bridge, protocol, buildProbeFilter([]));
    this.#onBridge = [open(ETHERTYPE_ARP), open(ETHERTYPE_IPV4)];
    this.#portNames = portNames;
  }

  listen(ids: readonly number[], watchesPort: boolean): void {
    const filter = buildProbeFilter(ids);
    if (watchesPort) {
      this.#onPorts ??= this.#portNames.flatMap((name) =>
        orLost(() => [new PacketSocket(name, ETH_P_ALL, filter)]),
      );
    } else {
      for (const socket of this.#onPorts ?? []) socket.close();
      this.#onPorts = null;
    }
    if (this.#ids === ids.join()) return;
    for (const socket of this.#sockets) socket.setFilter(filter);
    this.#ids = ids.join();
  }

  /** Yields each probe with whether it was captured at a port. The bridge is read last. */
  *receive(): Iterable<[CapturedProbe, boolean]> {
    for (const socket of this.#sockets) {
      for (const probe of orLost(() => socket.receive()).map(parseProbe)) {
        if (probe !== null) yield [probe, !this.#onBridge.includes(socket)];
      }
    }
  }

  send(frame: Uint8Array): void {
    // The kernel labels a frame with the protocol of its socket.
    const [arp, ip] = this.#onBridge;
    orLost(() => [(frame[13] === (ETHERTYPE_ARP & 0xff) ? arp : ip).send(frame)]);
  }

  close(): void {
    for (const socket of this.#sockets) socket.close();
  }

  get #sockets(): PacketSocket[] {
    return [...(this.#onPorts ?? []), ...this.#onBridge];
  }
}
