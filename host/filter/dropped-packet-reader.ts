/**
 * Reads the packets that our nftables rules have dropped and logged through NFLOG. The kernel
 * queues them until they are read, and discards them if the queue overflows.
 */

import type { Env } from '../../lib/core/env.ts';
import { errorText } from '../../lib/core/errors.ts';
import { OPERATION_FAILED } from '../../lib/core/problems.ts';
import { type LoggedPacket, NflogReader } from '../../lib/sys/netlink/nflog-reader.ts';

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
  /** The reason why the last attempt to open the socket failed. */
  #openError = '';
  #stopReporting: (() => void) | null = null;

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
    this.#stopReporting?.();
    this.#stopReporting = null;
  }

  /**
   * Opens a socket for the NFLOG group. On failure, it returns null, and `poll` tries again.
   * Only one process can read a group, so this fails if, for example, Weave Net 2's `weave-npc` is
   * still running.
   */
  #open(): NflogReader | null {
    this.#stopReporting ??= this.#deps.env.health.watch(() => {
      const text = `cannot log dropped connections: ${this.#openError}`;
      return this.#nflogReader ? null : OPERATION_FAILED.create('firewall/drop log', text);
    });
    try {
      return new NflogReader(this.#nflogGroup, this.#copyBytes);
    } catch (error) {
      this.#openError = errorText(error);
      return null;
    }
  }
}
