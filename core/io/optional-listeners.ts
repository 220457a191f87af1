/**
 * The ports and sockets on which this router serves other programs. It works without each of them,
 * so none prevents the start: it is tried again until it is free, and the board names it meanwhile.
 * Only the ports of the mesh are needed (--port), and the state must not belong to another router.
 */

import { errorText } from '../errors.js';
import type { Health } from '../health.js';
import type { Scheduler } from './scheduler.js';

/** By the option that chooses another address. The name server has several: dns/io/listeners.ts. */
export const OFFERS = {
  socket: 'control socket of this host',
  'http-addr': 'control API',
  'status-addr': 'status page',
  'metrics-addr': 'additional metrics',
  'npc-metrics-addr': 'metrics of network policies',
  discovery: 'discovery on the local network',
  'plugin-mesh-socket': 'Docker network plugin of this host',
  'plugin-socket': 'Docker network plugin of a swarm',
  proxy: 'Docker API proxy',
} as const;

export type Offer = keyof typeof OFFERS;

const RETRY_MS = 5_000;

/** @param open fails as long as another program is in the way. @returns after the first try. */
export async function offer(
  option: Offer,
  open: () => Promise<unknown>,
  { scheduler, health }: { readonly scheduler: Scheduler; readonly health: Health },
): Promise<void> {
  const what = OFFERS[option];
  let end = (): void => {};
  const attempt = async (): Promise<void> => {
    try {
      await open();
      end();
      health.set(what, null);
    } catch (error) {
      const remedy = `stop what is in the way, or see --${option}`;
      health.set(what, `no ${what}: ${errorText(error)}; ${remedy}`);
    }
  };
  end = scheduler.every(RETRY_MS, what, attempt);
  await attempt();
}
