/**
 * A direct-mapped cache of recent source addresses, so that a neighbour's address is parsed and
 * formatted only once. The cache has a fixed size, so traffic from unknown senders can evict
 * entries but cannot increase memory use.
 */
import type { SocketAddress } from '../../core/socket-address.ts';
import type { NativeMemory } from '../native-memory.ts';
import { AF_INET6 } from '../socket-options.ts';

const SLOT_BITS = 10;

export class SenderAddressCache {
  readonly #slots = new Array<SocketAddress | null>(2 ** SLOT_BITS).fill(null);

  /**
   * Returns the SocketAddress for the sockaddr at `offset`, reusing the cached object if possible.
   */
  find(memory: NativeMemory, offset: number): SocketAddress {
    const { view } = memory;
    const lastWord = view.getInt32(offset + (memory.getShort(offset) === AF_INET6 ? 20 : 4));
    const hash = Math.imul(lastWord ^ view.getUint16(offset + 2), 0x9e37_79b1);
    const slot = hash >>> (32 - SLOT_BITS);
    const known = this.#slots[slot] ?? null;
    if (known !== null && memory.hasSocketAddress(offset, known)) return known;
    const address = memory.getSocketAddress(offset);
    this.#slots[slot] = address;
    return address;
  }
}
