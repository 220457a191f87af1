/** Delays the rest of startup until the reachable peers are connected. */
import { setTimeout as sleep } from 'node:timers/promises';
import type { MeshStatus } from '../../mesh/mesh-status-types.js';

const POLL_MS = 10;
/** The maximum time for which an unresponsive peer can delay startup. */
const LIMIT_MS = 500;
const IN_PROGRESS = new Set(['waiting', 'connecting', 'pending']);

/**
 * Waits until the initial connection attempts have succeeded or failed, but no longer than
 * LIMIT_MS.
 * @param dialled A promise that resolves once the connection attempts have started.
 */
export async function waitForInitialConnections(
  dialled: Promise<void>,
  mesh: { status(): Pick<MeshStatus, 'connections'> },
): Promise<void> {
  const late = sleep(LIMIT_MS, true);
  const isLate = async (): Promise<boolean> => await Promise.race([late, sleep(POLL_MS, false)]);
  if (await Promise.race([dialled.then(() => false), late])) return;
  while (mesh.status().connections.some(({ state }) => IN_PROGRESS.has(state))) {
    if (await isLate()) return;
  }
}
