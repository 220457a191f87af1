/**
 * Keeps the worker gate's flows in a file beside the control socket, which is normally in memory.
 * Every thread maps it, and so does the next router. Flows therefore survive an upgrade, a restart
 * and a crash, and nothing has to be handed over.
 */
import { randomBytes } from 'node:crypto';
import {
  closeSync,
  fstatSync,
  ftruncateSync,
  openSync,
  readSync,
  rmSync,
  writeFileSync,
} from 'node:fs';
import { errorText } from '../../../lib/core/errors.ts';
import { readKernelBootId, readOrNull } from '../../../lib/core/io/tolerant-read.ts';
import type { Logger } from '../../../lib/core/log.ts';
import { openMemoryFile } from '../../../lib/sys/memory-file.ts';
import { NativeMemory } from '../../../lib/sys/native-memory.ts';
import { releaseFileSpace, reserveFileSpace } from '../../../lib/sys/sparse-file.ts';
import { FLOW_BASE_BYTES, FLOW_TABLE_BYTES, type FlowMemory } from '../flow-table.ts';

/** The first page has the seed of the hash function, and then the signature. The table follows. */
const PREAMBLE_BYTES = 4096;
const SEED_BYTES = 4;
const FILE_BYTES = PREAMBLE_BYTES + FLOW_TABLE_BYTES;
/** Change the number with the table's layout. The times in the file count from the boot. */
const createSignature = (): Buffer => Buffer.from(`flow-table-1 ${readKernelBootId()}`);
/** The file grows only if that leaves this many times as much space for other programs. */
const SPARE_FACTOR = 4;

/**
 * Opens or creates the file, and returns a descriptor that stays open until the process exits.
 * @param path If it is null or unusable, the flows last only as long as this process.
 */
export function openFlowFile(path: string | null, log: Logger): number {
  try {
    if (path !== null) return reopen(path) ?? initialise(openSync(path, 'wx+', 0o600));
  } catch (error) {
    log.warn('cannot keep UDP flows across restarts', { path, error: errorText(error) });
  }
  return initialise(openMemoryFile(''));
}

/** Opens a file that this version has written since the boot, and deletes any other. */
function reopen(path: string): number | null {
  const fd = readOrNull(() => openSync(path, 'r+'));
  if (fd === null) return null;
  const signature = createSignature();
  const found = Buffer.alloc(signature.length);
  readSync(fd, found, { position: SEED_BYTES });
  if (found.equals(signature) && fstatSync(fd).size === FILE_BYTES) return fd;
  closeSync(fd);
  rmSync(path);
  return null;
}

function initialise(fd: number): number {
  // Writing the zeros allocates their pages.
  const start = Buffer.concat(
    [randomBytes(SEED_BYTES), createSignature()],
    PREAMBLE_BYTES + FLOW_BASE_BYTES,
  );
  writeFileSync(fd, start);
  ftruncateSync(fd, FILE_BYTES);
  return fd;
}

/** Maps the file for the calling thread. */
export function mapFlowFile(fd: number): FlowMemory {
  const { bytes, view } = NativeMemory.map(FILE_BYTES, fd);
  return {
    words: new Int32Array(bytes.buffer, PREAMBLE_BYTES),
    seed: view.getInt32(0),
    clockOffsetMs: Number(process.hrtime.bigint()) / 1e6 - performance.now(),
    reserve: (offset, length) =>
      reserveFileSpace(fd, PREAMBLE_BYTES + offset, length, SPARE_FACTOR * length),
    release: (offset, length) => releaseFileSpace(fd, PREAMBLE_BYTES + offset, length),
  };
}
