/**
 * Reads the packets that our nftables rules have dropped and logged through NFLOG. The kernel
 * queues them until they are read, and discards them if the queue overflows.
 */

import type { Env } from '../../lib/core/env.js';
import { errorText } from '../../lib/core/errors.js';
import { createWarning, type Problem } from '../../lib/core/problem.js';
import { type LoggedPacket, NflogReader } from '../../lib/sys/netlink/nflog-reader.js';

/**
 * Maximum number of netlink datagrams to read in one call to `poll`. Each datagram contains about
 * fifteen logged packets. The limit caps the CPU time that the router spends on a pod that sends a
 * flood of blocked packets.
 */
const MAX_DATAGRAMS = 500;

export interface DroppedPacketReaderDeps {
  readonly env: Env;
  readonly onPacket: (packet: LoggedPacket) => void;
  readonly onLost: (what: 'packets' | 'malformed') => void;
}

export class DroppedPacketReader {
  readonly #nflogGroup: number;
  readonly #copyBytes: number;
  readonly #deps: DroppedPacketReaderDeps;
  #nflogReader: NflogReader | null = null;

  /**
   * Creates a reader for an NFLOG group. `copyBytes` is the number of bytes to capture from each
   * packet.
   */
  constructor(group: number, copyBytes: number, deps: DroppedPacketReaderDeps) {
    this.#nflogGroup = group;
    this.#copyBytes = copyBytes;
    this.#deps = deps;
  }

  /**
   * Reads the queued packets. Call this at least once a second, in the network namespace that holds
   * the rules.
   */
  poll(): void {
    this.#nflogReader ??= this.#open();
    for (let count = 0; count < MAX_DATAGRAMS; count++) {
      try {
        const packets = this.#nflogReader?.readPackets() ?? null;
        if (packets === null) return;
        if (packets === 'lost') this.#deps.onLost('packets');
        else for (const packet of packets) this.#deps.onPacket(packet);
      } catch {
        this.#deps.onLost('malformed');
      }
    }
  }

  close(): void {
    this.#nflogReader?.close();
    this.#nflogReader = null;
    this.#deps.env.health.set('drop log', null);
  }

  /**
   * Opens a socket for the NFLOG group. On failure, it raises a health warning and returns null.
   * Only one process can read a group, so this fails if, for example, Weave Net 2's `weave-npc` is
   * still running.
   */
  #open(): NflogReader | null {
    let packets: NflogReader | null = null;
    let problem: Problem | null = null;
    try {
      packets = new NflogReader(this.#nflogGroup, this.#copyBytes);
    } catch (error) {
      problem = createWarning(
        'drop-log-failed',
        'policies',
        `cannot log the connections that network policies drop: ${errorText(error)}`,
      );
    }
    this.#deps.env.health.set('drop log', problem);
    return packets;
  }
}
