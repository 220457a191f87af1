/**
 * Opens the router's optional listeners, such as the dashboard and the metrics endpoint. If such a
 * listener cannot bind its address, the router still starts, raises a health warning, and retries
 * periodically. Only the ports for peer connections (--port) are required at startup.
 */

import type { HealthTracker } from '../health-tracker.ts';
import { LISTENER_FAILED } from '../problems.ts';
import type { Scheduler } from './scheduler.ts';

/**
 * Descriptions of the optional listeners, keyed by the option that sets each address. DNS listeners
 * are handled in dns/io/listeners.ts.
 */
export const OPTIONAL_LISTENERS = {
  socket: 'control socket',
  'http-addr': 'control API',
  'status-addr': 'dashboard',
  'metrics-addr': 'metrics listener',
  'npc-metrics-addr': 'network policy metrics listener',
  discovery: 'LAN discovery listener',
  'plugin-mesh-socket': 'local-scope Docker network plugin',
  'plugin-socket': 'global-scope Docker network plugin',
} as const;

export type OptionalListenerName = keyof typeof OPTIONAL_LISTENERS;

const RETRY_MS = 5_000;

/**
 * Opens an optional listener, and retries periodically if that fails. Resolves after the first
 * attempt.
 * @param open Binds the listener, and rejects if the address is unavailable.
 */
export async function openOptionalListener(
  option: OptionalListenerName,
  open: () => Promise<unknown>,
  { scheduler, health }: { readonly scheduler: Scheduler; readonly health: HealthTracker },
): Promise<void> {
  const what = OPTIONAL_LISTENERS[option];
  const opening = health.watchOperation((reason) =>
    LISTENER_FAILED.create(
      `router/${option}`,
      `failed to start the ${what}: ${reason}`,
      `stop the conflicting program, if there is one, or change --${option}`,
    ),
  );
  const attempt = () => opening.attemptAsync(() => open().then(end));
  const end = scheduler.every(RETRY_MS, what, attempt);
  await attempt();
}
