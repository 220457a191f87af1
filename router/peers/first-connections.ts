/** Lets a start go on once the peers that can be reached are connected. */
import { setTimeout as sleep } from 'node:timers/promises';
import type { MeshStatus } from '../../mesh/status.js';

const POLL_MS = 10;
/** A peer that does not answer delays the rest of the start by no more. */
const LIMIT_MS = 500;
const UNDECIDED = new Set(['waiting', 'connecting', 'pending']);

/** @param called resolves when the peers have been called. */
export async function firstConnections(
  called: Promise<void>,
  mesh: { status(): Pick<MeshStatus, 'connections'> },
): Promise<void> {
  const late = sleep(LIMIT_MS, true);
  const isLate = async (): Promise<boolean> => await Promise.race([late, sleep(POLL_MS, false)]);
  if (await Promise.race([called.then(() => false), late])) return;
  while (mesh.status().connections.some(({ state }) => UNDECIDED.has(state))) {
    if (await isLate()) return;
  }
}
