/**
 * Receives frames, such as DHCP requests, together with the bridge port on which they arrived. A
 * sender can forge every byte of a frame, but not its port. A packet socket on the bridge does not
 * report the port, so nftables rules in port-security-rules.ts pass the frames on through NFLOG.
 */
import { errorText } from '../../lib/core/errors.ts';
import { NflogReader } from '../../lib/sys/netlink/nflog-reader.ts';

const MAX_PACKET_BYTES = 1500;
/** Maximum number of reads per `receive` call, so that a flood cannot block the caller. */
const MAX_READS = 256;

interface PortFrame {
  /** The interface index of the ingress port, which may belong to any bridge on this host. */
  readonly portIndex: number;
  readonly frame: Uint8Array;
}

export class PortFrameReader {
  readonly #nflogGroup: number;
  #reader: NflogReader | null = null;
  /** The error from the last attempt to receive frames, or null if the attempt succeeded. */
  error: string | null = null;

  /** @param group The NFLOG group to read. */
  constructor(group: number) {
    this.#nflogGroup = group;
  }

  /**
   * Returns the frames received since the last call. After an error, the next call reopens the
   * socket. During an upgrade, for example, the previous router may still hold the NFLOG group.
   */
  receive(): PortFrame[] {
    const frames: PortFrame[] = [];
    try {
      this.#reader ??= new NflogReader(this.#nflogGroup, MAX_PACKET_BYTES);
      for (let reads = 0; reads < MAX_READS; reads++) {
        const packets = this.#reader.readPackets();
        if (packets === null) break;
        if (packets === 'lost') continue;
        for (const { ingress, payload } of packets) {
          if (ingress === undefined) continue;
          const frame = Buffer.concat([ingress.linkHeader, payload]);
          frames.push({ portIndex: ingress.interfaceIndex, frame });
        }
      }
      this.error = null;
    } catch (error) {
      this.close();
      this.error = errorText(error);
    }
    return frames;
  }

  close(): void {
    this.#reader?.close();
    this.#reader = null;
  }
}
