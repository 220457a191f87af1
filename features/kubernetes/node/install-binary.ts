/**
 * Copies binaries to the host through one small buffer. The Node binary alone is larger than the
 * memory that the pod has to spare.
 */
import { createHash } from 'node:crypto';
import { open } from 'node:fs/promises';
import { replaceFile } from '../../../lib/core/io/replace-file.js';

const CHUNK_BYTES = 1024 * 1024;

/**
 * Makes `target` an executable copy of `source`, unless it already has the same content.
 * @param patch Modifies the first mebibyte of the copy in place.
 */
export async function installBinary(
  source: string,
  target: string,
  patch?: (start: Buffer) => void,
): Promise<void> {
  const buffer = Buffer.allocUnsafe(CHUNK_BYTES);
  const readSource = () => readChunks(source, buffer, patch);
  const installed = await hashChunks(readChunks(target, buffer)).catch(() => null);
  if (installed !== null && installed === (await hashChunks(readSource()))) return;
  await replaceFile(target, readSource(), 0o755);
}

/** Yields a file's content. Each chunk overwrites the previous one in `buffer`. */
async function* readChunks(path: string, buffer: Buffer, patch?: (start: Buffer) => void) {
  const file = await open(path, 'r');
  try {
    for (let isFirst = true; ; isFirst = false) {
      const chunk = buffer.subarray(0, (await file.read(buffer)).bytesRead);
      if (chunk.length === 0) return;
      if (isFirst) patch?.(chunk);
      yield chunk;
    }
  } finally {
    await file.close();
  }
}

async function hashChunks(chunks: AsyncIterable<Buffer>): Promise<string> {
  const hash = createHash('sha256');
  for await (const chunk of chunks) hash.update(chunk);
  return hash.digest('hex');
}
