/**
 * Reads which packets our rules have dropped. The kernel keeps them until they are read, and throws
 * away what does not fit.
 */

import type { Env } from '../core/env.js';
import { errorText } from '../core/errors.js';
import { type LoggedPacket, PacketLog } from '../sys/netlink/packet-log.js';

/** Of some fifteen packets each: a pod that floods others must not keep a processor busy here. */
const MAX_DATAGRAMS = 500;

export interface DropWatchDeps {
  readonly env: Env;
  readonly onPacket: (packet: LoggedPacket) => void;
  readonly onLost: (what: 'packets' | 'malformed') => void;
}

export class DropWatch {
  readonly #group: number;
  readonly #copyBytes: number;
  readonly #deps: DropWatchDeps;
  #packets: PacketLog | null = null;

  /** @param copyBytes of each packet. */
  constructor(group: number, copyBytes: number, deps: DropWatchDeps) {
    this.#group = group;
    this.#copyBytes = copyBytes;
    this.#deps = deps;
  }

  /** To be called every second, in the network namespace of the rules. */
  take(): void {
    this.#packets ??= this.#open();
    for (let count = 0; count < MAX_DATAGRAMS; count++) {
      try {
        const packets = this.#packets?.take() ?? null;
        if (packets === null) return;
        if (packets === 'lost') this.#deps.onLost('packets');
        else for (const packet of packets) this.#deps.onPacket(packet);
      } catch {
        this.#deps.onLost('malformed');
      }
    }
  }

  close(): void {
    this.#packets?.close();
    this.#packets = null;
  }

  /** Another program may read them, such as a `weave-npc` of Weave Net 2 that is about to end. */
  #open(): PacketLog | null {
    let packets: PacketLog | null = null;
    let fault: string | null = null;
    try {
      packets = new PacketLog(this.#group, this.#copyBytes);
    } catch (error) {
      fault = `connections that network policies drop are not logged: ${errorText(error)}`;
    }
    this.#deps.env.health.set('log of dropped connections', fault);
    return packets;
  }
}
