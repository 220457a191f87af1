/** Access to the eBPF map of MAC addresses. See ../bpf-map-layout.ts for its layout. */
import { BpfMap } from '../../../lib/sys/bpf/bpf.ts';
import { writeU48 } from '../../packet/datagram-layout.ts';
import { MAC_ADDRESS_MAP_LAYOUT } from '../bpf-map-layout.ts';
import type { BpfMacMapOperations } from '../mac-table-mirror.ts';

/**
 * Capacity of the eBPF map, equal to that of the data plane's MAC table. If the map is full, frames
 * for any additional addresses are forwarded in user space.
 */
const MAX_ADDRESSES = 65_536;
export const MAC_ADDRESS_MAP_SPEC = {
  type: 'hash',
  keyBytes: MAC_ADDRESS_MAP_LAYOUT.keyBytes,
  valueBytes: MAC_ADDRESS_MAP_LAYOUT.valueBytes,
  maxEntries: MAX_ADDRESSES,
} as const;

/** Reads and writes the eBPF map of MAC addresses. Methods throw on any error except a full map. */
export class BpfMacAddressMap implements BpfMacMapOperations {
  readonly #map: BpfMap;

  constructor(map: BpfMap) {
    this.#map = map;
  }

  /** Wraps a map that another thread opened. That thread must keep the descriptor open. */
  static fromFd(fd: number): BpfMacAddressMap {
    return new BpfMacAddressMap(new BpfMap(fd, 'addresses', MAC_ADDRESS_MAP_SPEC));
  }

  setAddress(mac: number, shortId: number): boolean {
    const value = new Uint8Array(MAC_ADDRESS_MAP_LAYOUT.valueBytes);
    new DataView(value.buffer).setUint32(0, shortId, true);
    try {
      this.#map.set(keyOf(mac), value);
      return true;
    } catch (error) {
      if ((error as { code?: unknown }).code === 'E2BIG') return false;
      throw error;
    }
  }

  deleteAddress(mac: number): void {
    this.#map.delete(keyOf(mac));
  }

  shortIdOf(mac: number): number | null {
    const value = this.#map.get(keyOf(mac));
    return value && new DataView(value.buffer, value.byteOffset).getUint32(0, true);
  }

  takeSeenFlag(mac: number): boolean {
    const key = keyOf(mac);
    const value = this.#map.get(key);
    if (value === null || value[MAC_ADDRESS_MAP_LAYOUT.seen] === 0) return false;
    value[MAC_ADDRESS_MAP_LAYOUT.seen] = 0;
    this.#map.set(key, value);
    return true;
  }

  /** Returns every address in the map, including those added by the previous router. */
  addresses(): number[] {
    return this.#map.keys().map((key) => {
      const view = new DataView(key.buffer);
      return view.getUint16(0) * 2 ** 32 + view.getUint32(2);
    });
  }
}

function keyOf(mac: number): Uint8Array {
  const key = new Uint8Array(MAC_ADDRESS_MAP_LAYOUT.keyBytes);
  writeU48(key, 0, mac);
  return key;
}
