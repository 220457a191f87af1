/**
 * Holds the received datagram being processed. The data plane reuses one instance to avoid
 * allocation.
 */
import { SocketAddress } from '../../lib/core/socket-address.ts';
import { DecryptResult } from '../keys/aead-keys.ts';
import type { Link } from '../link/link.ts';

const EMPTY = new Uint8Array(0);
const NOWHERE = new SocketAddress(4, 0, 0);

export class ReceivedDatagram {
  /** Receive buffer. The datagram is decrypted in place. */
  buffer: Uint8Array = EMPTY;
  offset = 0;
  bytes = 0;
  /** The size of each piece except the last. Equals `bytes` if there is only one piece. */
  pieceBytes = 0;
  /** The number of pieces, or 0 if the datagram arrived uncut. */
  pieceCount = 0;
  from = NOWHERE;
  nowMs = 0;
  /** The ECN codepoint of the outer IP header. */
  ecn = 0;
  /** How long the datagram waited in the socket. */
  waitedMs = 0;
  /**
   * The result of decrypting this datagram as part of a UDP GRO batch. The value `notTried` means
   * that the datagram still has to be decrypted.
   */
  batchDecryptResult: DecryptResult = DecryptResult.notTried;
  /** Link to the datagram's sender. Set once the datagram has been accepted. */
  link: Link | null = null;
}
