/** The host network's context, with its section of `state.json` in memory. */

import type { HostDeps, HostNetworkContext } from '../../../host/linux/host-deps.ts';
import type { ExposedAddressRecord } from '../../../host/routes/exposed-address-manager.ts';
import type { HostStore, StoredHostState } from '../../../host/state.ts';
import { parsePeerName } from '../../../lib/core/peer-name.ts';
import { testContext } from '../context.ts';

/** Returns a store that initially contains `exposures` and no external ports. */
export function memoryHostStore(exposures: readonly ExposedAddressRecord[] | null): HostStore {
  const state: StoredHostState = {
    exposures: exposures && [...exposures],
    externalPorts: [],
    enabledForwarding: null,
  };
  return { state, update: (change) => void Object.assign(state, change), flush: async () => {} };
}

export type HostOverrides = Partial<HostNetworkContext['config']> & { readonly store?: HostStore };

/** Returns the context of peer 82:00:00:00:00:01, by default without API, DNS or port security. */
export function hostNetworkContext(
  deps: HostDeps,
  { store = memoryHostStore(null), ...options }: HostOverrides = {},
): HostNetworkContext {
  const disabled = { http: null, status: null, dns: null, portSecurity: false };
  const config = { ...testContext().config, ...disabled, ...options };
  return { ...deps, config, store, localPeer: parsePeerName('82:00:00:00:00:01') };
}
