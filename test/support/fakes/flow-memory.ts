/** Memory for a flow table that needs no file. */
import { FLOW_TABLE_BYTES } from '../../../fastdp/gate/flow-table.ts';

/** @param limitBytes The offset beyond which nothing can be reserved. */
export function createFlowMemory({ seed = 1, limitBytes = FLOW_TABLE_BYTES } = {}) {
  const words = new Int32Array(FLOW_TABLE_BYTES / 4);
  const reserved = new Map<number, number>();
  return {
    ...{ words, seed, clockOffsetMs: 0 },
    reserve: (offset: number, bytes: number): boolean =>
      offset + bytes <= limitBytes && reserved.set(offset, bytes).size > 0,
    release: (offset: number, bytes: number): void => {
      reserved.delete(offset);
      words.fill(0, offset / 4, (offset + bytes) / 4);
    },
    countReservedBytes: (): number => reserved.values().reduce((sum, bytes) => sum + bytes, 0),
  };
}
