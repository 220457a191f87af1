/**
 * Second inbound stage: decrypts the datagram and rejects replays. The plaintext stays in the
 * receive buffer, at `offset + link.headerBytes`.
 * Source: spec/weave-net-2/wire-protocol.md 10.3 step 2, 10.4, 10.5.
 */

import type { Secretbox } from '../../lib/core/crypto/datagram-ciphers.ts';
import { DropReason } from '../drop-reason.ts';
import type { SecretboxKeys } from '../keys/secretbox-keys.ts';
import { type Link, NONCE_SEQUENCE_OFFSET } from '../link/link.ts';
import {
  NACL_SECRETBOX_OFFSET,
  NACL_SEQUENCE_NUMBER_OFFSET,
  readU32,
  writeU32,
} from '../packet/datagram-layout.ts';
import type { ReceivedDatagram } from './received-datagram.ts';

/**
 * Authenticates and decrypts a datagram in place. Returns `none`, `datagramTooShort`,
 * `epochUnknown`, `forged` or `replayed`. A forged datagram never updates the replay window.
 */
export function openDatagram(
  link: Link,
  datagram: ReceivedDatagram,
  secretbox: Secretbox,
): DropReason {
  const { buffer, offset, bytes, batchDecryptResult } = datagram;
  if (bytes < link.overheadBytes) return DropReason.datagramTooShort;
  if (link.receiveKeys !== null)
    return link.receiveKeys.open(buffer, offset, bytes, batchDecryptResult);
  return link.secretboxKeys === null
    ? DropReason.none
    : openBox(link, link.secretboxKeys, datagram, secretbox);
}

function openBox(
  link: Link,
  { newestKey, previousKey }: SecretboxKeys,
  { buffer, offset, bytes }: ReceivedDatagram,
  secretbox: Secretbox,
): DropReason {
  const boxBytes = bytes - NACL_SECRETBOX_OFFSET;
  const high = readU32(buffer, offset + NACL_SEQUENCE_NUMBER_OFFSET);
  const low = readU32(buffer, offset + NACL_SEQUENCE_NUMBER_OFFSET + 4);
  const nonce = link.receiveNonce;
  writeU32(nonce, NONCE_SEQUENCE_OFFSET, high);
  writeU32(nonce, NONCE_SEQUENCE_OFFSET + 4, low);
  const at = offset + NACL_SECRETBOX_OFFSET;
  const isGenuine =
    secretbox.open(buffer, at, boxBytes, nonce, newestKey) ||
    (previousKey !== null && secretbox.open(buffer, at, boxBytes, nonce, previousKey));
  if (!isGenuine) return DropReason.forged;
  // Datagrams sent with and without the DF (don't fragment) bit have separate replay windows. Read
  // the flag from the top bit of the sequence number, because a middlebox may have cleared the bit
  // in the IP header.
  const window = high >>> 31 === 1 ? link.dfReplayWindow : link.nonDfReplayWindow;
  return window.accept(high & 0x7fff_ffff, low) ? DropReason.none : DropReason.replayed;
}
